// Package leaves tests NATS leaf nodes: who may connect as one, when they are disconnected, and what their clients can do.
package leaves

import (
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/wire"
)

const patience = time.Minute

// world is a cluster whose account shop allows leaf nodes, and whose account hq does not.
type world struct{ team.GrantWorld }

func start(t *testing.T, o cluster.Options) world {
	t.Helper()
	o.Accounts = append([]string{"shop leaves=on", "hq"}, o.Accounts...)
	w := team.Start(t, o)
	w.WriteAdminSeed(w.Admin)
	return world{team.GrantWorld{World: w, T: t}}
}

func (w world) in(t *testing.T) world { return world{team.GrantWorld{World: w.In(t), T: t}} }

func (w world) server() string { return filepath.Join(w.Bin, "nats-server") }

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// siteDir runs token create --leaf for account shop, and returns the directory that it has written.
func (w world) siteDir(machine string, flags ...string) string {
	w.T.Helper()
	dir := filepath.Join(w.T.TempDir(), machine)
	w.Want(0, fmt.Sprintf("token create %s --account shop --leaf --out %s %s", machine, dir, strings.Join(flags, " ")), "delete every stream")
	return dir
}

func (w world) leafToken(machine string, flags ...string) string {
	w.T.Helper()
	return tokenIn(w.siteDir(machine, flags...))
}

var tokenPattern = regexp.MustCompile(`ubt_\w+`)

func tokenIn(dir string) string {
	text, _ := os.ReadFile(filepath.Join(dir, "link.conf")) // an empty token fails the test
	return string(tokenPattern.Find(text))
}

func (w world) clientToken(machine, account string, flags ...string) string {
	w.T.Helper()
	return strings.TrimSpace(w.Want(0, fmt.Sprintf("token create %s --account %s %s", machine, account, strings.Join(flags, " "))))
}

// client connects a new machine to a node.
func (w world) client(node int, machine, account string, flags ...string) (nc *nats.Conn) {
	w.T.Helper()
	token := w.clientToken(machine, account, flags...)
	cluster.WaitReady(w.T, patience, "the login of "+machine, func() (err error) {
		nc, err = w.Dial(node, nats.Token(token), nats.MaxReconnects(-1))
		return err
	})
	return nc
}

// credential returns the fields of a CONNECT.
type credential func(nonce string) map[string]any

func withToken(token string) credential {
	return func(string) map[string]any { return map[string]any{"user": "leaf", "pass": token} }
}

// tryLink logs in as a leaf node, which unlike a real one does not reconnect.
func (w world) tryLink(node int, login credential) (*wire.Conn, error) {
	return dialLeaf(w.LeafAddress(node), w.TLSConfig, login)
}

func dialLeaf(address string, trust *tls.Config, login credential) (*wire.Conn, error) {
	c, err := wire.Dial(address, trust, patience)
	if err != nil {
		return nil, err
	}
	if err := c.ConnectLeaf(login(c.Info.Nonce)); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

func (w world) link(node int, token string) *wire.Conn {
	w.T.Helper()
	return waitForLeaf(w.T, w.LeafAddress(node), w.TLSConfig, withToken(token))
}

func waitForLeaf(t *testing.T, address string, trust *tls.Config, login credential) (c *wire.Conn) {
	t.Helper()
	cluster.WaitReady(t, patience, "a link", func() (err error) {
		c, err = dialLeaf(address, trust, login)
		return err
	})
	t.Cleanup(c.Close)
	return c
}

func (w world) linkEverywhere(token string) (links []*wire.Conn) {
	w.T.Helper()
	for _, node := range w.Nodes() {
		links = append(links, w.link(node, token))
	}
	return links
}

func (w world) wantRefused(who string, login credential) {
	w.T.Helper()
	c, err := w.tryLink(1, login)
	if err == nil {
		c.Close()
		w.T.Errorf("%s is admitted as a leaf node", who)
	} else if !errors.Is(err, wire.ErrDenied) {
		w.T.Errorf("%s gets no refusal: %v", who, err)
	}
}

// wantEnded does not wait: the links must have ended before the call.
func wantEnded(t *testing.T, after string, links ...*wire.Conn) {
	t.Helper()
	for _, c := range links {
		if c.Flush() == nil {
			t.Errorf("a link remains after %s", after)
		}
	}
}

func (w world) waitForOutput(line, words string) {
	w.T.Helper()
	cluster.WaitFor(w.T, patience, line, func() error {
		if r := w.CLI(strings.Fields(line)...); !strings.Contains(r.Stdout+r.Stderr, words) {
			return fmt.Errorf("no %q in %+v", words, r)
		}
		return nil
	})
}

func newJetStream(t *testing.T, nc *nats.Conn) jetstream.JetStream {
	t.Helper()
	js, err := jetstream.New(nc)
	must(t, err)
	return js
}

func createStream(t *testing.T, js jetstream.JetStream, config jetstream.StreamConfig) (s jetstream.Stream) {
	t.Helper()
	cluster.WaitReady(t, patience, "stream "+config.Name, func() (err error) {
		s, err = js.CreateStream(t.Context(), config)
		return err
	})
	return s
}
