package leaves

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

// Revokes meet logins of leaf nodes, while nodes freeze and are cut off. After each confirmed revoke, no link remains and nothing
// passes. The test calls the API itself, because unibusctl takes so long to start that the logins would be over.
func TestRevokesAmidLogins(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const workers = 4
	r := &revokeRace{world: start(t, cluster.Options{Networks: true, Long: true}), dir: t.TempDir()}
	r.admin = r.SDK(t, r.Admin)
	var observers []*nats.Conn
	for _, node := range r.Nodes() {
		nc := r.client(node, "observer", "shop")
		_, err := nc.Subscribe("late", func(m *nats.Msg) { t.Errorf("a message of %s has passed after its revoke", m.Data) })
		must(t, errors.Join(err, nc.Flush()))
		observers = append(observers, nc)
	}
	var working sync.WaitGroup
	for range workers {
		working.Go(func() {
			for r.confirmed.Load() < wantedRevokes && !t.Failed() {
				r.revokeSite(fmt.Sprint("site", r.sites.Add(1)))
			}
		})
	}
	defer working.Wait()
	r.disturbNodes()
	working.Wait()
	for _, nc := range observers {
		must(t, nc.FlushTimeout(patience))
	}
	t.Logf("%d revokes confirmed, %d attempts not; %d links; %d revokes have stopped logins",
		r.confirmed.Load(), r.unconfirmed.Load(), r.links.Load(), r.amidLogins.Load())
	if r.amidLogins.Load() < wantedRevokes*9/10 || r.unconfirmed.Load() == 0 {
		t.Error("too few revokes have met a login or a fault")
	}
}

const wantedRevokes = 1000

type revokeRace struct {
	world
	dir   string
	admin *client.Client

	sites, confirmed, unconfirmed, links, amidLogins atomic.Int64
}

// disturbNodes freezes or cuts off a node after every hundred revokes: for a moment, or for longer than a lease.
func (r *revokeRace) disturbNodes() {
	for round, outage := range []time.Duration{1, 1, 3, 3, 16, 16, 6, 6} {
		cluster.WaitFor(r.T, 10*patience, "more revokes", func() error {
			if done := r.confirmed.Load(); done < int64(round+1)*wantedRevokes/10 && !r.T.Failed() {
				return fmt.Errorf("%d are confirmed", done)
			}
			return nil
		})
		if node := round%3 + 1; round%2 == 0 {
			r.Pause(node)
			cluster.Wait(r.T.Context(), outage*time.Second)
			r.Resume(node)
		} else {
			r.Cut(node, cluster.CutBoth)
			cluster.Wait(r.T.Context(), outage*time.Second)
			r.Heal(node, cluster.CutBoth)
		}
	}
}

// revokeSite revokes some tokens of a new machine, and then the machine. It gives up if a fault meets its set-up.
func (r *revokeRace) revokeSite(site string) {
	ctx := r.T.Context()
	dir := filepath.Join(r.dir, site)
	if r.CLICommand(nil, "token", "create", site, "--account", "shop", "--leaf", "--out", dir).Run() != nil {
		return
	}
	for range 3 {
		token, err := r.admin.CreateLoginToken(ctx, site, bus.NewLoginToken{Account: "shop", Leaf: true})
		if err != nil {
			return
		}
		r.revokeAmidLogins(site, token.Token, func() (bus.Change, error) { return r.admin.RevokeLoginToken(ctx, token.ID) })
	}
	r.revokeAmidLogins(site, tokenIn(dir), func() (bus.Change, error) { return r.admin.RevokeUser(ctx, site, false) })
}

// revokeAmidLogins logs in at each node again and again, until that fails. The revoke begins after the first login.
func (r *revokeRace) revokeAmidLogins(site, token string, revoke func() (bus.Change, error)) {
	const maxLoginsPerNode = 30
	admitted := make(chan *wire.Conn, 3*maxLoginsPerNode)
	var wasRefused atomic.Bool
	var logins sync.WaitGroup
	for _, node := range r.Nodes() {
		logins.Go(func() {
			for range maxLoginsPerNode {
				c, err := r.tryLink(node, withToken(token))
				if err != nil {
					wasRefused.Store(true)
					return
				}
				admitted <- c
			}
		})
	}
	go func() {
		logins.Wait()
		close(admitted)
	}()
	link := <-admitted
	if link == nil {
		return
	}
	for !r.T.Failed() {
		if change, err := revoke(); err == nil && change.Verified {
			break
		}
		r.unconfirmed.Add(1)
	}
	for ; link != nil; link = <-admitted {
		if link.LeafPub("late", "", site) == nil {
			r.T.Errorf("a link of %s remains after its revoke", site)
		}
		link.Close()
		r.links.Add(1)
	}
	r.confirmed.Add(1)
	if wasRefused.Load() {
		r.amidLogins.Add(1)
	}
}

// A server sends the connect event of a leaf node before it can kick it. That lasts for microseconds, so this test takes a bare
// server, which admits thousands of links in seconds.
func TestKickOfANewLink(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	leafAddress := cluster.Loopback(cluster.ReservePorts(t))
	conf := filepath.Join(t.TempDir(), "bare.conf")
	must(t, os.WriteFile(conf, fmt.Appendf(nil, `server_name: bare
		system_account: SYS
		leafnodes { listen: %q, compression: off, authorization { timeout: 60 } }
		accounts {
			SYS { users: [{ user: sys, password: sys }], mappings: { "sys.connz": "$SYS.REQ.SERVER.PING.CONNZ" } }
			APP_shop { users: [{ user: leaf, password: leaf }] }
		}`, leafAddress), 0o600))
	nc, err := nats.Connect("sys:sys@" + external.StartPlainNATS(t, filepath.Join(cluster.Binaries(t), "nats-server"), conf))
	must(t, err)
	defer nc.Close()
	_, err = nc.Subscribe("$SYS.ACCOUNT.APP_shop.CONNECT", func(m *nats.Msg) {
		e, _ := sys.ParseEvent(m.Data)
		go sys.LeafLink{Server: string(e.Server), Node: string(e.Node), Account: string(e.Account), CID: e.CID}.Kick(t.Context(), nc)
	})
	must(t, errors.Join(err, nc.Flush()))
	var leaves sync.WaitGroup
	for range 20 {
		leaves.Go(func() {
			for i := 0; i < 1000 && !t.Failed(); i++ {
				if err := linkUntilClosed(leafAddress); err != nil {
					t.Errorf("a link remains after its kick: %v", err)
				}
			}
		})
	}
	leaves.Wait()
}

func linkUntilClosed(address string) error {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	_ = conn.SetDeadline(time.Now().Add(patience / 2))
	if _, err := io.WriteString(conn, `CONNECT {"user":"leaf","pass":"leaf"}`+"\r\n"); err != nil {
		return err
	}
	_, err = io.Copy(io.Discard, conn)
	return err
}
