package accounts

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/wire"
)

// openConnections logs in this many times, at the given nodes in turn. The connections stay open until somebody closes them.
func (w loginWorld) openConnections(count int, with credential, nodes ...int) (conns []*wire.Conn) {
	w.t.Helper()
	for n := range count {
		c := w.login(nodes[n%len(nodes)], with)
		c.KeepAlive()
		conns = append(conns, c)
	}
	return conns
}

// attemptLogin logs in once. It returns no connection and no error if the login is closed without an error.
func (w loginWorld) attemptLogin(i int, with credential) (*wire.Conn, error) {
	c, err := w.DialRaw(i, 5*time.Second)
	if err != nil {
		return nil, err
	}
	if err = c.Connect(with(c.Info.Nonce)); err == nil {
		w.t.Cleanup(c.Close)
		return c, nil
	}
	c.Close()
	if errors.Is(err, wire.ErrDenied) || errors.Is(err, os.ErrDeadlineExceeded) {
		return nil, err
	}
	return nil, nil
}

// wantClosedLogins fails the test unless each of the nodes closes a login for this reason, and sends it no error.
func (w loginWorld) wantClosedLogins(reason string, with credential, nodes ...int) {
	w.t.Helper()
	metric := fmt.Sprintf(`unibus_auth_closed_total{reason=%q}`, reason)
	for _, i := range nodes {
		before := w.Metric(cluster.Authcallout, metric)
		cluster.WaitFor(w.t, patience, fmt.Sprintf("n%d to close a login as %s", i, reason), func() error {
			c, err := w.attemptLogin(i, with)
			switch {
			case c != nil:
				w.t.Fatalf("n%d admits a login beyond the limit", i)
			case errors.Is(err, wire.ErrDenied):
				w.t.Fatalf("n%d refuses a login that it should close: %v", i, err)
			case err == nil && w.Metric(cluster.Authcallout, metric) == before:
				return errors.New("it is closed, and not counted so")
			}
			return err
		})
	}
}

// waitUntilCounted waits until every auth service knows this many connections, of all users.
func (w loginWorld) waitUntilCounted(count int) {
	w.t.Helper()
	cluster.WaitReady(w.t, time.Minute, fmt.Sprintf("the auth services to know %d connections", count), func() error {
		if sum := w.Metric(cluster.Authcallout, "unibus_enforce_connections"); sum != float64(3*count) {
			return fmt.Errorf("together they know %.0f", sum)
		}
		return nil
	})
}

// wantInAuthLog fails the test unless an auth service has logged a line with all these words.
func (w loginWorld) wantInAuthLog(words ...string) {
	w.t.Helper()
	for _, i := range w.Nodes() {
		for line := range strings.Lines(w.LogTail(i, cluster.Authcallout, 2000)) {
			if hasOutput(cluster.Result{Stdout: line}, 0, words) {
				return
			}
		}
	}
	w.t.Errorf("no auth service has logged %q", words)
}

// removeBackstop gives each server the declared limit in place of an account's backstop, as the release of level 9 configures it.
func removeBackstop(t *testing.T, w *team.World, backstop, declared int) {
	t.Helper()
	const setting = "limits: { max_connections: %d }"
	for _, i := range w.Nodes() {
		file := filepath.Join(w.Etc(i), "nats", "conf.d", "accounts.conf")
		text, err := os.ReadFile(file)
		noError(t, err)
		before, after, isFound := strings.Cut(string(text), fmt.Sprintf(setting, backstop))
		if !isFound {
			t.Fatalf("%s has no backstop of %d", file, backstop)
		}
		noError(t, os.WriteFile(file, []byte(before+fmt.Sprintf(setting, declared)+after), 0o600))
		w.ReloadServer(i)
	}
}

// stockClient is a program that uses nats.go with its default options.
type stockClient struct {
	*nats.Conn
	disconnects atomic.Int64
	reconnects  atomic.Int64          // the methods of Conn would block during each attempt to connect
	refusal     atomic.Pointer[error] // an error that a server has sent
}

// startStockClient connects to node i, and knows the others.
func (w loginWorld) startStockClient(i int, token string) *stockClient {
	w.t.Helper()
	c := &stockClient{}
	noteError := func(_ *nats.Conn, err error) {
		if errors.Is(err, nats.ErrAuthorization) || strings.Contains(fmt.Sprint(err), "maximum") {
			c.refusal.Store(&err)
		}
	}
	cluster.WaitReady(w.t, time.Minute, "a stock client to connect", func() (err error) {
		c.Conn, err = w.Dial(i, nats.Token(token), nats.Timeout(nats.DefaultTimeout), nats.ReconnectErrHandler(noteError),
			nats.ErrorHandler(func(nc *nats.Conn, _ *nats.Subscription, err error) { noteError(nc, err) }),
			nats.ReconnectHandler(func(*nats.Conn) { c.reconnects.Add(1) }),
			nats.DisconnectErrHandler(func(nc *nats.Conn, err error) {
				c.disconnects.Add(1)
				noteError(nc, err)
			}))
		return err
	})
	return c
}
