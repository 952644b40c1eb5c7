package accounts

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

// A user who leaks connections takes only those that their grant allows, with key and tokens together. The limit is shown with the
// grant, and outlasts an export, a crash and a restore.
func TestGrantConnectionLimit(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startBackupSite(t, "shop connections=10", "billing")
	w := loginWorld{s.World, t}
	leaky := w.granted("leaky", "--full", "--max-connections", "3")
	w.admin("account", "grant", "billing", "leaky")
	token, _ := w.token(leaky, "--account", "shop")

	conns := append(w.openConnections(2, keyInShop(leaky), 1, 2), w.openConnections(1, tokenOf(token), 3)...)
	w.waitUntilCounted(3)
	w.wantClosedLogins("grant_full", keyInShop(leaky), 1, 3)
	w.wantClosedLogins("grant_full", tokenOf(token), 2)
	w.wantInAuthLog("grant_full", "account shop", "leaky")
	w.openConnections(4, keyInShop(s.bot), 1)
	w.openConnections(4, keyOf(leaky, map[string]any{"auth_token": "APP_billing"}), 1)
	w.openConnections(1, keyOf(leaky, nil), 1)

	for args, want := range map[string]int{"--account shop": 7, "--account shop --user leaky": 3, "--account billing --direct": 4, "": 12} {
		var list bus.ConnectionList
		decode(t, w.admin(strings.Fields("conn list --json "+args)...), &list)
		if len(list.Connections) != want {
			t.Errorf("conn list %s has %d connections, want %d", args, len(list.Connections), want)
		}
	}
	w.waitForOutput(0, "conn list --account billing --user bot", "no matching connections")
	w.wantRefusal(w.Admin, "there is no account shpo", "conn", "list", "--account", "shpo")
	for _, args := range []string{"account show shop", "user show leaky", "acl explain leaky", "audit list --action account.grant"} {
		w.waitForOutput(0, args, "at most 3 connections")
	}
	w.wantRefusal(leaky, "admin", "account", "grant", "shop", "leaky", "--max-connections", "unlimited")
	for _, wrong := range []int{-1, 1_000_001} {
		w.API(1, w.Admin).Want(t, 400, "PUT", "/v1/users/leaky/grants/shop", map[string]any{"max_connections": wrong})
	}

	// The file brings back the limit that a command has removed. A lower limit closes nothing.
	file := filepath.Join(t.TempDir(), "access.yaml")
	noError(t, os.WriteFile(file, []byte(w.admin("access", "export")), 0o600))
	w.admin("apply", file, "--check")
	w.admin("account", "grant", "shop", "leaky", "--max-connections", "unlimited")
	extra := w.openConnections(1, keyInShop(leaky), 1)
	w.waitForOutput(1, "apply --check "+file, "grant account shop to leaky: full, at most 3 connections")
	w.admin("apply", file, "--yes")
	w.wantClosedLogins("grant_full", keyInShop(leaky), 1)
	team.WantOpen(t, append(conns, extra...)...)
	extra[0].Close()

	w.Kill(2)
	w.openConnections(1, keyInShop(leaky), 3)
	w.wantClosedLogins("grant_full", keyInShop(leaky), 3)
	w.StartNode(2)
	w.WaitHealthy(2 * cluster.Patience)

	s.want(t, 0, s.create("limited"))
	s.loseAllDisks(t)
	s.want(t, 0, s.restore("limited"))
	w.openConnections(3, keyInShop(leaky), 1)
	w.wantClosedLogins("grant_full", keyInShop(leaky), 1)
}

// A grant's limit outlasts whatever interrupts its user's access, and the connections that end then leave their places free.
func TestGrantConnectionLimitOutlastsEvents(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startLoginWorld(t, cluster.Options{Long: true})
	// across runs a subtest with a user who has all their connections. event ends these, and returns who has the grant afterwards.
	across := func(name string, event func(w loginWorld, p *team.Person, conns []*wire.Conn) *team.Person) {
		t.Run(name, func(t *testing.T) {
			const limit = 2
			w := w.in(t)
			p := w.granted(name, "--full", "--max-connections", fmt.Sprint(limit))
			p = event(w, p, w.openConnections(limit, keyInShop(p), 1, 2))
			w.waitUntilCounted(0)
			conns := w.openConnections(limit, keyInShop(p), 2, 3)
			w.waitUntilCounted(limit)
			w.wantClosedLogins("grant_full", keyInShop(p), 1)
			team.WantOpen(t, conns...)
		})
	}

	across("suspend", func(w loginWorld, p *team.Person, conns []*wire.Conn) *team.Person {
		w.admin("user", "suspend", p.Name)
		w.waitUntilClosed(conns)
		waiting := w.openConnections(3, keyInShop(p), 1) // these connections are not in the account, and so do not count towards the limit
		w.admin("user", "resume", p.Name)
		w.waitUntilClosed(waiting)
		return p
	})
	across("revoke", func(w loginWorld, p *team.Person, conns []*wire.Conn) *team.Person {
		w.admin("account", "revoke", "shop", p.Name, "--yes")
		w.waitUntilClosed(conns)
		w.wantRefused("a key without a grant", keyInShop(p))
		w.admin("account", "grant", "shop", p.Name)
		return p
	})
	across("rotate", func(w loginWorld, p *team.Person, conns []*wire.Conn) *team.Person {
		next := team.NewPerson(w.t, p.Name)
		w.admin("user", "rotate", p.Name, "--sign-pub", next.Key().NKey(), "--yes")
		w.waitUntilClosed(conns)
		return next
	})
	across("expire", func(w loginWorld, p *team.Person, conns []*wire.Conn) *team.Person {
		w.admin("account", "grant", "shop", p.Name, "--expires", "10s")
		cluster.WaitFor(w.t, patience, "the grant to expire", func() error {
			if out := w.admin("audit", "list", "--action", "account.expire", "--json"); !strings.Contains(out, p.Key().NKey()) {
				return errors.New("the audit log does not say so")
			}
			return nil
		})
		w.waitUntilClosed(conns)
		w.admin("account", "grant", "shop", p.Name)
		return p
	})
}

func (w loginWorld) waitUntilClosed(conns []*wire.Conn) {
	w.t.Helper()
	cluster.WaitFor(w.t, patience, "the user's connections to be closed", func() error {
		if closed := team.ClosedIndexes(conns); len(closed) < len(conns) {
			return fmt.Errorf("only %v are", closed)
		}
		return nil
	})
}
