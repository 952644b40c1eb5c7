package client

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"unibus.internal/bus"
	lines "unibus.internal/bus/wire/line"
	"unibus.internal/bus/wire/protocol"
)

// Bursts of messages use a publish stream to the leader's node. Whatever happens to the stream, each
// message is stored exactly once, because a retry has the same id.
func TestPublishStreamFallsBackToSubjects(t *testing.T) {
	for name, c := range map[string]struct {
		status int // returned instead of opening a publish stream
		answer func(conn net.Conn, out *lines.Outbox, n int64, m lines.Message, store func(id string) uint64)
		serves bool
	}{
		"it works": {serves: true, answer: func(_ net.Conn, out *lines.Outbox, _ int64, m lines.Message,
			store func(string) uint64,
		) {
			out.Put(lines.Ack{ID: m.ID, Seq: store(m.Header[protocol.MessageIDHeader][0]), Leader: "n2"})
		}},
		"it refuses": {answer: func(_ net.Conn, out *lines.Outbox, _ int64, m lines.Message, _ func(string) uint64) {
			out.Put(lines.Ack{ID: m.ID, Code: bus.Conflict, Detail: "full"})
		}},
		"it freezes": {answer: func(net.Conn, *lines.Outbox, int64, lines.Message, func(string) uint64) {}},
		"it stores, and hangs": {answer: func(_ net.Conn, _ *lines.Outbox, _ int64, m lines.Message, store func(string) uint64) {
			store(m.Header[protocol.MessageIDHeader][0])
		}},
		"it stores, and ends": {answer: func(conn net.Conn, _ *lines.Outbox, _ int64, m lines.Message, store func(string) uint64) {
			store(m.Header[protocol.MessageIDHeader][0])
			_ = conn.Close()
		}},
		"it talks nonsense": {answer: func(conn net.Conn, _ *lines.Outbox, _ int64, _ lines.Message, _ func(string) uint64) {
			_, _ = conn.Write(make([]byte, 100))
		}},
		"another server":  {status: http.StatusNotFound},
		"a load balancer": {status: http.StatusConflict},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var mu sync.Mutex
			stored := map[string]uint64{}
			store := func(id string) uint64 {
				mu.Lock()
				defer mu.Unlock()
				if stored[id] == 0 {
					stored[id] = uint64(len(stored)) + 1
				}
				return stored[id]
			}
			var inboxes inboxes
			pub := ""
			url, trust := scriptedServer(t, "Zm9vYmFyLTEyMw", func(say func(string), line string) bool {
				switch {
				case line == "PING":
					say("PONG")
				case strings.HasPrefix(line, "SUB "):
					inboxes.add(line)
				case strings.HasPrefix(line, "HPUB room.d."):
					pub = line
				case strings.HasPrefix(line, protocol.MessageIDHeader+": "):
					inboxes.answer(say, pub, fmt.Sprintf(`{"seq":%d,"leader":"n2"}`,
						store(strings.TrimSpace(line[len(protocol.MessageIDHeader)+2:]))))
				}
				return true
			})
			var asked, lined atomic.Int64
			f := newFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
				switch {
				case r.URL.Path != "/v1/line":
					_, _ = io.WriteString(w,
						`{"room":{"room":"d","durable":true},"user":{"rooms":[{"room":"d","role":"writer","durable":true}]}}`)
					return
				case c.status != 0:
					asked.Add(1)
					w.WriteHeader(c.status)
					return
				}
				asked.Add(1)
				if ours, err := lines.ChannelBinding(r.TLS); err != nil || r.FormValue("binding") != ours || r.FormValue("node") != "n2" {
					t.Errorf("asked for %s: %v", r.URL, err)
				}
				conn, _, err := http.NewResponseController(w).Hijack()
				if err != nil {
					t.Error(err)
					return
				}
				defer func() { _ = conn.Close() }()
				_, _ = io.WriteString(conn,
					"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: unibus-line\r\n\r\n")
				in, out := bufio.NewReader(conn), lines.NewOutbox(conn, 1<<20)
				for {
					frame, err := lines.Read(in, nil)
					if err != nil {
						return
					}
					m, err := lines.ReadMessage(frame)
					if err != nil {
						t.Error(err)
						return
					}
					c.answer(conn, out, lined.Add(1), m, store)
				}
			})
			id := newIdentity(t)
			api := f.client(t, id)
			defer api.Close()
			conn, err := Dial(t.Context(), DialConfig{URLs: []string{url}, TLS: trust, Identity: id, API: api})
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			room, err := conn.Room(t.Context(), "d")
			if err != nil {
				t.Fatal(err)
			}
			sent := 0
			for more := 30; more > 0; sent++ {
				if seq, err := room.Publish(t.Context(), "x", []byte("x")); err != nil || seq != uint64(sent+1) {
					t.Fatalf("message %d is stored as %d: %v", sent+1, seq, err)
				}
				if lined.Load() > 0 || (c.status != 0 && asked.Load() > 0) {
					more--
				}
			}
			if n := lined.Load(); c.serves && n < 25 {
				t.Errorf("%d of %d messages came over the line", n, sent)
			}
		})
	}
}

// A publish stream publishes as the user who signed its request, so a Conn whose API client has
// another identity opens none.
func TestPublishStreamNeedsSameIdentity(t *testing.T) {
	f := newFakeNode(t, nil)
	api := f.client(t, newIdentity(t))
	defer api.Close()
	c := &Conn{key: newIdentity(t).Key(), cfg: DialConfig{API: api}}
	s := newStreamPool(c)
	for range 2 * streamOpenThreshold {
		if s.streamTo("n1") != nil || s.opening || s.burstCount != 0 {
			t.Fatal("a line for another user")
		}
	}
}
