package team

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

// LoginResult is the outcome of one attempt to connect.
type LoginResult int

// The possible results of a login.
const (
	LoginAccepted LoginResult = iota
	LoginDenied               // an explicit denial
	LoginTimedOut             // closed, or no response in time: the auth service could not decide, or the node is down
)

func (r LoginResult) String() string { return [...]string{"admitted", "refused", "silent"}[r] }

// MaxDenialLatency distinguishes an explicit denial from a timeout. The auth service denies a login immediately. If it
// doesn't answer, the server sends the same error, but only after its own deadline.
const MaxDenialLatency = 1900 * time.Millisecond

// DialRaw opens a connection to node i, from inside the node's network namespace if it
// has one. It does not log in. It may be called from any goroutine.
func (w *World) DialRaw(i int, timeout time.Duration) (*wire.Conn, error) {
	raw, err := w.From(i).Dial("tcp", strings.TrimPrefix(w.NATSURL(i), "tls://"))
	if err != nil {
		return nil, err
	}
	return wire.NewConn(raw, w.TLSConfig, timeout)
}

// ErrSuspended means that the server accepted a suspended user, but into an account in which nobody can send messages.
var ErrSuspended = errors.New("suspended, and waits")

// TryLogin makes one attempt to log in to node i as p, and returns the outcome. It may be called from any goroutine.
func (w *World) TryLogin(i int, p *Person) (LoginResult, error) {
	c, err := w.DialRaw(i, 3*time.Second)
	if err != nil {
		return LoginTimedOut, err
	}
	defer c.Close()

	started := time.Now()
	err = c.Connect(wire.AuthFields(p.Pair, c.Info.Nonce))

	// A suspended user can connect too. Tell them apart by subscribing to a notice subject that only active users may
	// use.
	if err == nil && errors.Is(c.Sub(protocol.NoticeSubject(p.key, protocol.NoticeAdmitted), "", "1"), wire.ErrDenied) {
		return LoginDenied, ErrSuspended
	}

	switch {
	case err == nil:
		return LoginAccepted, nil
	case errors.Is(err, wire.ErrDenied) && time.Since(started) < MaxDenialLatency: // a late denial is really a timeout
		return LoginDenied, err
	}
	return LoginTimedOut, err
}

// WaitForLogin waits until each of the nodes accepts p's login.
func (w *World) WaitForLogin(p *Person, nodes ...int) {
	w.T.Helper()
	for _, i := range nodes {
		cluster.WaitFor(w.T, 30*time.Second, fmt.Sprintf("n%d to admit %s", i, p.Name), func() error { return w.checkLogin(i, p) })
	}
}

// checkLogin returns an error unless node i accepts p's login.
func (w *World) checkLogin(i int, p *Person) error {
	if result, err := w.TryLogin(i, p); result != LoginAccepted {
		return fmt.Errorf("%s: %w", result, err)
	}
	return nil
}

// WantLoginClosed fails the test unless every node closes p's connection during login, without accepting or denying it.
func (w *World) WantLoginClosed(p *Person) {
	w.T.Helper()
	for _, i := range w.Nodes() {
		cluster.WaitFor(w.T, 30*time.Second, fmt.Sprintf("n%d to close a login of %s", i, p.Name), func() error {
			result, err := w.TryLogin(i, p)
			if result != LoginTimedOut {
				w.T.Fatalf("%s on n%d: %s", p.Name, i, result)
			}

			// TryLogin reports both a closed connection and a timeout as LoginTimedOut. Retry until the connection is
			// closed.
			if errors.Is(err, io.EOF) {
				return nil
			}
			return err
		})
	}
}

// WantLoginResult fails the test unless logging in as p gives the wanted result on every node. A login that times out,
// as when the host stalls briefly, is retried.
func (w *World) WantLoginResult(want LoginResult, p *Person) {
	w.T.Helper()
	for _, i := range w.Nodes() {
		var got LoginResult
		var err error
		ctx, cancel := context.WithTimeout(w.T.Context(), cluster.Patience)
		_ = cluster.Poll(ctx, func(context.Context) error {
			if got, err = w.TryLogin(i, p); got == LoginTimedOut {
				w.T.Logf("n%d has not decided about %s, and is asked again: %v", i, p.Name, err)
				return err
			}
			return nil
		})
		cancel()

		if got != want {
			w.T.Errorf("%s on n%d: %s (%v), want %s", p.Name, i, got, err, want)
		}
	}
}

// TryLoginOnAllNodes attempts a connection to all nodes at once, and returns the result for each node. It may
// be called from any goroutine.
func (w *World) TryLoginOnAllNodes(p *Person) [3]LoginResult {
	var out [3]LoginResult
	var wg sync.WaitGroup
	for n := range out {
		wg.Go(func() { out[n], _ = w.TryLogin(n+1, p) })
	}
	wg.Wait()
	return out
}

// ConnectRaw logs in to node i as p with the low-level protocol client in package wire. It retries for up to 30 s if
// the node doesn't answer, and fails the test if the login is denied. The connection is closed when the test ends.
func (w *World) ConnectRaw(i int, p *Person) (c *wire.Conn) {
	w.T.Helper()
	ctx, cancel := context.WithTimeout(w.T.Context(), 30*time.Second)
	defer cancel()

	var err error
	_ = cluster.Poll(ctx, func(context.Context) error {
		if c, err = w.DialRaw(i, 5*time.Second); err != nil {
			return err
		}

		began := time.Now()
		if err = c.Connect(wire.AuthFields(p.Pair, c.Info.Nonce)); err != nil {
			c.Close()
		}

		// A prompt denial is final, so stop polling and report err below. A late one means that the auth service timed
		// out.
		if errors.Is(err, wire.ErrDenied) && time.Since(began) < MaxDenialLatency {
			return nil
		}
		if err != nil {
			w.T.Logf("n%d has not decided about %s, and is asked again: %v", i, p.Name, err)
		}
		return err
	})
	if err != nil {
		w.T.Fatalf("%s is not admitted to n%d: %v", p.Name, i, err)
	}
	w.T.Cleanup(c.Close)
	return c
}

// ConnectRawToAllNodes connects p to each node with package wire.
func (w *World) ConnectRawToAllNodes(p *Person) (out []*wire.Conn) {
	for _, i := range w.Nodes() {
		out = append(out, w.ConnectRaw(i, p))
	}
	return out
}

// CloseTimeout is how soon after a change has returned the connections that it revokes must be closed. It also holds on
// a slow host, because a confirmed change returns only after the servers have closed them.
const CloseTimeout = time.Second

// WantClosed waits until the server has closed every connection. It fails the test if a connection answers a ping that
// was sent after CloseTimeout.
func WantClosed(t testing.TB, cs ...*wire.Conn) {
	t.Helper()
	wantClosedWithin(t, CloseTimeout, cs)
}

// WantClosedSoon is like WantClosed, for cases in which nothing has confirmed the closing, such as an expiry. It gives
// a slow host more time, but less than the 4 to 5 s after which the server itself disconnects an expired credential.
func WantClosedSoon(t testing.TB, cs ...*wire.Conn) {
	t.Helper()
	wantClosedWithin(t, tier.Limit(CloseTimeout, 3*time.Second), cs)
}

// wantClosedWithin pings each connection until the server has closed it. It fails the test if a connection still
// answers a ping that was sent after limit had passed.
func wantClosedWithin(t testing.TB, limit time.Duration, conns []*wire.Conn) {
	t.Helper()
	began := time.Now()
	for i, c := range conns {
		for pingedAt := time.Now(); c.Flush() == nil; pingedAt = time.Now() {
			if pingedAt.Sub(began) > limit {
				t.Fatalf("connection %d is alive %s after the change returned", i, limit)
			}
			cluster.Wait(t.Context(), time.Millisecond)
		}
	}
	t.Logf("closed %s after the change returned", time.Since(began).Round(time.Microsecond))
}

// WantOpen fails the test if the server has closed one of the connections.
func WantOpen(t testing.TB, cs ...*wire.Conn) {
	t.Helper()
	for i, c := range cs {
		if err := c.Flush(); err != nil {
			t.Errorf("connection %d of somebody else: %v", i, err)
		}
	}
}

// ClosedIndexes returns the indexes of the connections that the server has closed.
func ClosedIndexes(cs []*wire.Conn) (closed []int) {
	for i, c := range cs {
		if c.Flush() != nil {
			closed = append(closed, i)
		}
	}
	return closed
}

// ConnectNATS connects p to node i as any NATS client would.
func (w *World) ConnectNATS(t testing.TB, i int, p *Person) *nats.Conn {
	t.Helper()
	nc, err := w.Dial(i, p.Options(w.CA())...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	return nc
}

// SDK returns an SDK client that calls the API as p, on any node. It is closed when the test ends.
func (w *World) SDK(t testing.TB, p *Person) *sdk.Client {
	t.Helper()
	c, err := sdk.New(sdk.Config{URLs: strings.Split(w.URLs(w.APIURL), ","), TLS: w.TLSConfig, Identity: p})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

// Connect connects to any node as p with the SDK, and closes the connection when the test ends. If edit isn't nil, it
// can change the configuration first.
func (w *World) Connect(t testing.TB, p *Person, edit func(*sdk.DialConfig)) *sdk.Conn {
	t.Helper()
	cfg := sdk.DialConfig{URLs: strings.Split(w.URLs(w.NATSURL), ","), TLS: w.TLSConfig, Identity: p, Name: p.Name, API: w.SDK(t, p)}
	if edit != nil {
		edit(&cfg)
	}

	ctx, cancel := context.WithTimeout(t.Context(), cluster.Patience)
	defer cancel()
	c, err := sdk.Dial(ctx, cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

// OpenRoom connects as p with the SDK, and returns one of p's rooms. It retries while the API is unavailable: after a
// node dies, each stream elects its leader separately, so a room may work again before the API can store request
// nonces.
func (w *World) OpenRoom(t testing.TB, p *Person, id bus.RoomID) *sdk.Room {
	t.Helper()
	conn := w.Connect(t, p, nil)
	ctx, cancel := context.WithTimeout(t.Context(), cluster.Patience)
	defer cancel()

	var (
		room *sdk.Room
		err  error
	)
	timeoutErr := cluster.Poll(ctx, func(ctx context.Context) error {
		room, err = conn.Room(ctx, id)
		if err != nil && bus.CodeOf(err) == bus.Unavailable {
			t.Logf("room %s is opened again: %v", id, err)
			return err
		}
		return nil // success or a permanent error, which is checked below
	})
	if err := cmp.Or(timeoutErr, err); err != nil {
		t.Fatal(err)
	}
	return room
}

// PublishDurable publishes a message to a durable room as p, and returns the acknowledgement that it was stored. id is
// the message ID, and may be empty.
func PublishDurable(nc *nats.Conn, room bus.RoomID, p *Person, topic, id, text string, header nats.Header) (protocol.Recorded, error) {
	m := nats.NewMsg(protocol.RoomSubject(room, p.key, topic))
	m.Data = []byte(text)
	maps.Copy(m.Header, header)
	if id != "" {
		m.Header.Set(protocol.MessageIDHeader, id)
	}

	var recorded protocol.Recorded
	reply, err := nc.RequestMsg(m, 5*time.Second)
	if err == nil {
		err = json.Unmarshal(reply.Data, &recorded)
	}
	return recorded, err
}
