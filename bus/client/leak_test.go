package client

import (
	"context"
	"crypto/tls"
	"flag"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"unibus.internal/bus"
	"unibus.internal/bus/sig"
	"unibus.internal/bus/wire/protocol"
)

// TestMain checks that no goroutine outlives the tests. It skips the examples, which would create
// rooms on the cluster of the developer's own profile: test/rooms runs them.
func TestMain(m *testing.M) {
	flag.Parse()
	skip := "^Example"
	if other := flag.Lookup("test.skip").Value.String(); other != "" {
		skip += "|" + other
	}
	if err := flag.Set("test.skip", skip); err != nil {
		panic(err)
	}
	goleak.VerifyTestMain(m)
}

// checkNoGoroutineLeak fails a test if one of its goroutines still runs after all cleanups. The test
// must not run in parallel with others.
func checkNoGoroutineLeak(t *testing.T) {
	t.Helper()
	before := goleak.IgnoreCurrent()
	t.Cleanup(func() { goleak.VerifyNone(t, before) })
}

// flakyBus is a fake cluster that goes away, rejects users and sends reconnect hints on demand. Its
// API has the durable rooms d and slow, the room plain, and the encrypted durable room ops. It never
// returns the messages of slow.
type flakyBus struct {
	t     *testing.T
	url   string
	trust *tls.Config
	api   *fakeNode

	away, refuse, hint, revoke atomic.Bool
	hinted                     atomic.Int64
}

func newFlakyBus(t *testing.T) *flakyBus {
	t.Helper()
	w := &flakyBus{t: t}
	w.url, w.trust = scriptedServer(t, "Zm9vYmFyLTEyMw", func(say func(string), line string) bool {
		switch {
		case w.away.Load():
			return false
		case w.refuse.Load():
			say("-ERR 'Authorization Violation'")
			return false
		case strings.HasPrefix(line, "SUB notice.") && w.revoke.Load():
			subject, id, _ := strings.Cut(strings.TrimPrefix(line, "SUB "), " ")
			say("MSG " + strings.TrimSuffix(subject, ">") + string(protocol.NoticeRevoked) + " " + id + " 7\r\n{\"v\":1}")
		case line == "PING":
			if w.hint.CompareAndSwap(true, false) {
				say(`INFO {"server_id":"NX","version":"2.15.2","proto":1,"headers":true,"max_payload":1048576,"ldm":true}`)
				w.hinted.Add(1)
			}
			say("PONG")
		}
		return true
	})
	w.api = newFakeNode(t, func(rw http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/v1/rooms/d", "/v1/rooms/slow":
			_, _ = io.WriteString(rw, `{"room":{"room":"d","durable":true}}`)
		case "/v1/rooms/plain":
			_, _ = io.WriteString(rw, `{"room":{"room":"plain"}}`)
		case "/v1/rooms/ops":
			_, _ = io.WriteString(rw, `{"room":{"room":"ops","durable":true,"encrypted":true}}`)
		case "/v1/rooms/d/messages", "/v1/rooms/ops/messages":
			_, _ = io.WriteString(rw, `{"room":"d","messages":[],"last":0}`)
		case "/v1/rooms/slow/messages":
			<-r.Context().Done()
			abortConnection(rw, r)
		default:
			_, _ = io.WriteString(rw,
				`{"user":{"rooms":[{"room":"d","role":"writer","durable":true},{"room":"ops","role":"owner","durable":true,"encrypted":true}]}}`)
		}
	})
	return w
}

// dial connects a user, who is a new one if id is nil. The test closes the Conn.
func (b *flakyBus) dial(id *sig.Identity, keys *Keys) *Conn {
	b.t.Helper()
	if id == nil {
		id = newIdentity(b.t)
	}
	api, err := New(Config{
		URLs: []string{b.api.URL}, TLS: b.api.Client().Transport.(*http.Transport).TLSClientConfig,
		Identity: id,
	})
	if err != nil {
		b.t.Fatal(err)
	}
	b.t.Cleanup(api.Close)
	c, err := Dial(b.t.Context(), DialConfig{URLs: []string{b.url}, TLS: b.trust, Identity: id, API: api, Keys: keys})
	if err != nil {
		b.t.Fatal(err)
	}
	return c
}

func (b *flakyBus) room(c *Conn, id bus.RoomID) *Room {
	b.t.Helper()
	r, err := c.Room(b.t.Context(), id)
	if err != nil {
		b.t.Fatal(err)
	}
	return r
}

func (b *flakyBus) subscribe(r *Room) *RoomSubscription {
	b.t.Helper()
	h, err := r.Subscribe(b.t.Context(), SubscribeOptions{}, func(Message) {})
	if err != nil {
		b.t.Fatal(err)
	}
	return h
}

// waitForStatus waits until a connection has that status.
func (b *flakyBus) waitForStatus(c *Conn, want Status) {
	b.t.Helper()
	late := time.After(time.Minute)
	for {
		moved := c.state().changed
		if c.Status() == want {
			return
		}
		select {
		case <-moved:
		case <-late:
			b.t.Fatalf("status %s, want %s", c.Status(), want)
		}
	}
}

// shortContext returns a context that ends during the call that gets it.
func (b *flakyBus) shortContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(b.t.Context(), 100*time.Millisecond)
}

// checkCode checks the code of an error.
func (b *flakyBus) checkCode(what string, err error, code bus.Code) {
	b.t.Helper()
	if bus.CodeOf(err) != code {
		b.t.Errorf("%s: %v, want %s", what, err, code)
	}
}

// A connection, a room and a subscription leave no goroutine behind, however they end
// or fail to begin.
func TestFailuresLeakNoGoroutines(t *testing.T) {
	for name, do := range map[string]func(*flakyBus){
		"closed under its subscriptions": func(w *flakyBus) {
			c := w.dial(nil, nil)
			w.subscribe(w.room(c, "d"))
			w.subscribe(w.room(c, "plain"))
			w.room(c, "d").PublishAsync(w.t.Context(), OutgoingMessage{Topic: "x"})
			c.Close()
			c.Close()
		},
		"unsubscribed first": func(w *flakyBus) {
			c := w.dial(nil, nil)
			defer c.Close()
			for range 5 {
				for _, id := range []bus.RoomID{"d", "plain"} {
					w.subscribe(w.room(c, id)).Unsubscribe()
				}
			}
		},
		"contexts that end": func(w *flakyBus) {
			c := w.dial(nil, nil)
			defer c.Close()
			ctx, cancel := w.shortContext()
			defer cancel()
			_, err := w.room(c, "slow").Subscribe(ctx, SubscribeOptions{}, func(Message) {})
			w.checkCode("subscribe to a room whose API is stuck", err, bus.Unavailable)
			c.mu.Lock()
			if n := len(c.subs); n != 0 {
				w.t.Errorf("%d subscriptions of who hears nothing", n)
			}
			c.mu.Unlock()
			ctx, cancel = w.shortContext()
			defer cancel()
			_, err = w.room(c, "d").Publish(ctx, "x", nil)
			w.checkCode("publish what nobody records", err, bus.Unavailable)
			ctx, cancel = w.shortContext()
			defer cancel()
			_, err = w.room(c, "plain").Request(ctx, "x", nil)
			w.checkCode("ask nobody", err, bus.Unavailable)
			ended, cancel := context.WithCancel(w.t.Context())
			cancel()
			_, err = c.Room(ended, "other")
			w.checkCode("a room", err, bus.Unavailable)
			_, err = w.room(c, "d").Subscribe(ended, SubscribeOptions{}, func(Message) {})
			w.checkCode("subscribe", err, bus.Unavailable)
			_, err = Dial(ended, c.cfg)
			w.checkCode("dial", err, bus.Unavailable)
		},
		"nobody there": func(w *flakyBus) {
			ctx, cancel := w.shortContext()
			defer cancel()
			_, err := Dial(ctx, DialConfig{
				URLs: []string{strings.Replace(closedAddress(w.t), "https", "tls", 1)},
				TLS:  w.trust, Identity: newIdentity(w.t),
			})
			w.checkCode("dial", err, bus.Unavailable)
		},
		"refused": func(w *flakyBus) {
			w.refuse.Store(true)
			ctx, cancel := context.WithTimeout(w.t.Context(), 5*time.Second) // long enough for a handshake and its refusal
			defer cancel()
			_, err := Dial(ctx, DialConfig{URLs: []string{w.url}, TLS: w.trust, Identity: newIdentity(w.t)})
			w.checkCode("dial", err, bus.Unauthenticated)
		},
		"not trusted": func(w *flakyBus) {
			ctx, cancel := w.shortContext()
			defer cancel()
			_, err := Dial(ctx, DialConfig{
				URLs: []string{w.url},
				TLS:  &tls.Config{ServerName: "example.com", MinVersion: tls.VersionTLS12}, Identity: newIdentity(w.t),
			})
			w.checkCode("dial", err, bus.Unavailable)
		},
		"an outage": func(w *flakyBus) {
			c := w.dial(nil, nil)
			d, plain := w.room(c, "d"), w.room(c, "plain")
			before := w.subscribe(d)
			w.away.Store(true)
			_ = c.liveConn().nc.Flush()
			w.waitForStatus(c, Disconnected)
			before.Unsubscribe()
			ctx, cancel := w.shortContext()
			defer cancel()
			_, err := d.Subscribe(ctx, SubscribeOptions{}, func(Message) {})
			w.checkCode("subscribe during the outage", err, bus.Unavailable)
			w.subscribe(plain).Unsubscribe()
			ctx, cancel = w.shortContext()
			defer cancel()
			_, err = d.Publish(ctx, "x", nil)
			w.checkCode("publish during the outage", err, bus.Unavailable)
			w.subscribe(plain)
			c.Close()
		},
		"an outage that ends": func(w *flakyBus) {
			c := w.dial(nil, nil)
			w.subscribe(w.room(c, "d"))
			w.away.Store(true)
			_ = c.liveConn().nc.Flush()
			w.waitForStatus(c, Disconnected)
			w.away.Store(false)
			w.waitForStatus(c, Connected)
			c.Close()
		},
		"handed over": func(w *flakyBus) {
			c := w.dial(nil, nil)
			w.subscribe(w.room(c, "d"))
			w.subscribe(w.room(c, "plain"))
			for range 3 {
				was := c.liveConn().nc
				w.hint.Store(true)
				_ = was.Flush()
				for end := time.Now().Add(20 * time.Second); !was.IsClosed(); {
					if time.Now().After(end) {
						w.t.Fatal("the old connection is never closed")
					}
					_ = c.Flush(w.t.Context())
				}
			}
			w.hint.Store(true)
			_ = c.liveConn().nc.Flush()
			c.Close() // during a handover
			if n := w.hinted.Load(); n != 4 {
				w.t.Errorf("%d hints", n)
			}
		},
		"revoked": func(w *flakyBus) {
			w.revoke.Store(true)
			c := w.dial(nil, nil)
			w.subscribe(w.room(c, "d"))
			_ = c.Flush(w.t.Context())
			w.refuse.Store(true)
			_ = c.liveConn().nc.Flush()
			w.waitForStatus(c, Revoked)
			_, err := w.room(c, "d").Publish(w.t.Context(), "x", nil)
			w.checkCode("publish", err, bus.Unauthenticated)
			c.Close()
		},
		"encrypted": func(w *flakyBus) {
			_, alice, _, _ := newEncryptedRoom(w.t)
			c := w.dial(alice.Identity, alice.keys)
			w.subscribe(w.room(c, "ops"))
			w.room(c, "ops").PublishAsync(w.t.Context(), OutgoingMessage{Topic: "x", Data: []byte("x")})
			c.Close()
			requireNoError(w.t, alice.rekey(w.t, RekeyOptions{})) // Keys work after their connection is closed
		},
	} {
		t.Run(name, func(t *testing.T) {
			checkNoGoroutineLeak(t)
			do(newFlakyBus(t))
		})
	}
}
