package accounts

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// A team lead follows their guide without an admin: they invite a colleague, add a service, rotate its token while it
// answers requests, find out why a login fails, and remove the colleague.
func TestTeamLeadRunsTheirAccount(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := startLeadWorld(t, cluster.Options{})

	carol := w.invite(w.ann, "shop-carol", "")
	carol.Run(t, 0, "home", "whoami")
	carol.Run(t, 0, "", "status")
	carol.Run(t, 0, "Created token", "token", "create", "--account", "shop", "--out", carol.Home+"/token")
	carolSecret, carolID := w.rotateOwnToken(carol)
	w.want(w.ann, 0, "invite list", "shop-carol")

	oldSecret, oldID := w.newToken(w.ann, "token create shop-mailer --account shop", "Added machine user shop-mailer")
	w.want(w.ann, 0, "account show shop", "ann", "owner", "shop-carol", "shop-mailer", "!Only you")
	oldInstance := w.startMailer(oldSecret)
	client := w.connect(carolSecret)
	requests := startRequests(t, client)
	requests.waitForMore()

	newSecret, newID := w.newToken(w.ann, "token rotate "+oldID)
	requests.waitForMore()
	w.startMailer(newSecret)
	w.waitForConnections(oldID, 1)
	w.wantText(w.decline("token revoke "+oldID+" --identity "+w.ann.SeedFile(t)), "WARNING: shop-mailer has 2 open connections", "will close 1")
	noError(t, oldInstance.Drain())
	w.waitForConnections(oldID, 0)
	w.waitForConnections(newID, 1)
	w.want(w.ann, 0, "token revoke "+oldID+" --yes")
	requests.waitForMore()
	requests.stop()

	if _, err := w.Dial(1, nats.Token(oldSecret)); !errors.Is(err, nats.ErrAuthorization) {
		t.Fatalf("a login with the revoked token: %v", err)
	}
	w.waitForText(w.ann, "conn problems --account shop", "shop-mailer", "revoked")

	w.wantText(w.decline("account revoke shop shop-carol --identity "+w.ann.SeedFile(t)), "login token "+carolID+" is in use")
	w.want(w.ann, 0, "account revoke shop shop-carol --yes")
	cluster.WaitFor(t, patience, "the colleague's connection to be closed", func() error {
		if !client.IsClosed() {
			return errors.New("it is open")
		}
		return nil
	})
	w.waitForText(w.ann, "audit list --account shop", "token.revoke", "account.revoke", "shop-carol")
	w.wantNoDeniedRequests("ann", "shop-carol")
}

// rotateOwnToken has a colleague replace their only token, and returns its successor.
func (w leadWorld) rotateOwnToken(colleague *team.Newcomer) (secret, id string) {
	w.t.Helper()
	run := func(into any, args ...string) {
		r := team.RetryCommand(func() cluster.Result { return w.CLIEnvironment(colleague.Env(team.CurlBrowser), nil, args...) })
		decode(w.t, team.MustSucceed(w.t, r), into)
	}

	var list struct{ Tokens []struct{ ID string } }
	run(&list, "token", "list", "--json")
	if len(list.Tokens) != 1 {
		w.t.Fatalf("the colleague has the tokens %v", list.Tokens)
	}
	var rotated struct{ Token struct{ ID, Token string } }
	run(&rotated, "token", "rotate", list.Tokens[0].ID, "--json")
	return rotated.Token.Token, rotated.Token.ID
}

// connect logs in with a token. All clients use the same node, because NATS itself can lose a request that is between
// two servers while its responder drains.
func (w leadWorld) connect(secret string) (nc *nats.Conn) {
	w.t.Helper()
	cluster.WaitReady(w.t, patience, "a login", func() (err error) {
		nc, err = w.Dial(1, nats.Token(secret), nats.NoReconnect())
		return err
	})
	return nc
}

// startMailer starts an instance of a service that answers requests.
func (w leadWorld) startMailer(secret string) *nats.Conn {
	w.t.Helper()
	nc := w.connect(secret)
	_, err := nc.QueueSubscribe("mail.send", "mailers", func(m *nats.Msg) { _ = m.Respond(nil) }) // the requester notices a failure
	noError(w.t, errors.Join(err, nc.Flush()))
	return nc
}

func (w leadWorld) waitForConnections(id string, want int) {
	w.t.Helper()
	cluster.WaitFor(w.t, patience, fmt.Sprintf("token %s to have %d connections", id, want), func() error {
		if got := w.connectionsOf(id); got != want {
			return fmt.Errorf("it has %d", got)
		}
		return nil
	})
}

// waitForText waits until a command line of p prints all of words.
func (w leadWorld) waitForText(p *team.Person, line string, words ...string) {
	w.t.Helper()
	cluster.WaitFor(w.t, patience, fmt.Sprintf("unibusctl %s to print %q", line, words), func() error {
		r := w.as(p, strings.Fields(line)...)
		for _, word := range words {
			if !strings.Contains(r.Stdout+r.Stderr, word) {
				return fmt.Errorf("%+v", r)
			}
		}
		return nil
	})
}

// requestLoop sends one request after another to the mailer, and fails the test if any gets no reply.
type requestLoop struct {
	t        *testing.T
	answered atomic.Int64
	stop     func()
}

func startRequests(t *testing.T, nc *nats.Conn) *requestLoop {
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	l := &requestLoop{t: t, stop: func() { cancel(); <-done }}
	t.Cleanup(l.stop)

	go func() {
		defer close(done)
		for ctx.Err() == nil {
			if _, err := nc.Request("mail.send", nil, patience); err != nil {
				t.Errorf("request %d failed: %v", l.answered.Load()+1, err)
				return
			}
			l.answered.Add(1)
			cluster.Wait(ctx, 2*time.Millisecond) // leaves the CPUs to the commands
		}
	}()
	return l
}

// waitForMore waits until further requests have been answered.
func (l *requestLoop) waitForMore() {
	l.t.Helper()
	want := l.answered.Load() + 50
	cluster.WaitFor(l.t, patience, "more replies", func() error {
		if got := l.answered.Load(); got < want {
			return fmt.Errorf("%d of %d", got, want)
		}
		return nil
	})
}
