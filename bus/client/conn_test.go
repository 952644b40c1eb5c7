package client

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/netroute"
	"unibus.internal/bus/sig"
	"unibus.internal/bus/wire/protocol"
)

// recordingSigner is a signer that records what it signs.
type recordingSigner struct {
	sig.Signer
	mu     sync.Mutex
	signed []string
}

func (s *recordingSigner) Sign(b []byte) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.signed = append(s.signed, string(b))
	return s.Signer.Sign(b)
}

func (s *recordingSigner) signedTexts() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.signed
}

// untrustedServer is the server of an attacker. It has a trusted certificate, asks for the
// signature of any text, and accepts everybody. Other tests use real servers.
func untrustedServer(t *testing.T, nonce string) (url string, trust *tls.Config) {
	t.Helper()
	return scriptedServer(t, nonce, func(say func(string), line string) bool {
		if line == "PING" {
			say("PONG")
		}
		return true
	})
}

// scriptedServer is a server that passes each line of a client to answer, and closes the
// connection when answer returns false.
func scriptedServer(t testing.TB, nonce string, answer func(say func(string), line string) bool) (url string, trust *tls.Config) {
	t.Helper()
	f := newFakeNode(t, nil) // only for its certificate
	quoted, err := json.Marshal(nonce)
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var open sync.WaitGroup
	var accepted []net.Conn
	open.Go(func() {
		for {
			plain, err := l.Accept()
			if err != nil {
				for _, c := range accepted { // otherwise the test would wait for a client that is never closed
					_ = c.Close()
				}
				return
			}
			accepted = append(accepted, plain)
			open.Go(func() {
				defer func() { _ = plain.Close() }()
				_, _ = fmt.Fprintf(plain,
					"INFO {\"server_id\":\"NX\",\"version\":\"2.15.2\",\"proto\":1,\"headers\":true,\"max_payload\":1048576,\"tls_required\":true,\"nonce\":%s}\r\n", quoted)
				c := tls.Server(plain, &tls.Config{Certificates: f.TLS.Certificates, MinVersion: tls.VersionTLS12})
				say := func(s string) { _, _ = fmt.Fprint(c, s+"\r\n") }
				for lines := bufio.NewScanner(c); lines.Scan() && answer(say, lines.Text()); {
				}
			})
		}
	})
	t.Cleanup(func() { _ = l.Close(); open.Wait() })
	roots := x509.NewCertPool()
	roots.AddCert(f.Certificate())
	return "tls://" + l.Addr().String(), &tls.Config{RootCAs: roots, ServerName: "example.com", MinVersion: tls.VersionTLS12}
}

// A server chooses the text that a client signs to log in. The client must not sign a
// text that could be an HTTP request or a statement of unibus.
func TestDialSignsNonces(t *testing.T) {
	for name, tt := range map[string]struct {
		nonce string
		want  bool
	}{
		"a nonce":         {"Zm9vYmFyLTEyMw", true},
		"a request":       {"\"@method\": POST\n\"@authority\": n1:8470", false},
		"a statement":     {"unibus/v1/room-key\x00ops", false},
		"nothing":         {"", false},
		"far too much":    {string(make([]byte, 4096)), false},
		"not quite":       {"Zm9vYmFyLTEyMw==", false},
		"a line too many": {"Zm9vYmFyLTEyMw\n", false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			url, trust := untrustedServer(t, tt.nonce)
			id := &recordingSigner{Signer: newIdentity(t)}
			ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
			defer cancel()
			if tt.want {
				ctx = t.Context()
			}
			c, err := Dial(ctx, DialConfig{URLs: []string{url}, TLS: trust, Identity: id})
			if err == nil {
				c.Close()
			}
			if (err == nil) != tt.want {
				t.Errorf("Dial: %v", err)
			}
			if saw := id.signedTexts(); (len(saw) > 0) != tt.want {
				t.Errorf("signed: %q", saw)
			}
			if err != nil && bus.CodeOf(err) != bus.Unavailable {
				t.Errorf("code %s: %v", bus.CodeOf(err), err)
			}
		})
	}
}

// A server may take a message slowly. If it takes nothing for netroute.WriteTimeout, the connection
// is closed, and the message is sent over the next one.
func TestWriteTimeoutReconnects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		go func() {
			for range 3 {
				<-time.After(netroute.WriteTimeout - 1)
				_, _ = far.Read(make([]byte, 1))
			}
		}()
		for range 3 {
			_, err := writeTimeoutConn{near}.Write([]byte("x"))
			requireNoError(t, err)
		}
		began, tries := time.Now(), 0
		c := &Conn{connState: connState{status: Connected}}
		err := c.retryWhileDisconnected(t.Context(), func() error {
			if tries++; tries > 1 {
				return nil
			}
			_, err := writeTimeoutConn{near}.Write([]byte("x"))
			return err
		})
		if took := time.Since(began); err != nil || tries != 2 || took != netroute.WriteTimeout+minReconnectDelay {
			t.Errorf("%v, after %d tries and %s", err, tries, took)
		}
		if _, err := far.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
			t.Errorf("the connection is still open: %v", err)
		}
	})
}

// A closed Conn leaves no goroutine behind, and its last status is Closed.
func TestCloseLeaksNoGoroutines(t *testing.T) {
	checkNoGoroutineLeak(t)
	url, trust := untrustedServer(t, "Zm9vYmFyLTEyMw")
	id := newIdentity(t)
	round := func() {
		var told []Status
		c, err := Dial(t.Context(), DialConfig{
			URLs: []string{url}, TLS: trust, Identity: id,
			OnStatus: func(s Status) { told = append(told, s) },
		})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := c.Subscribe("ops", func(Message) {}); err != nil {
			t.Fatal(err)
		}
		if err := c.Publish(t.Context(), "ops", "x", nil); err != nil {
			t.Fatal(err)
		}
		if err := c.Flush(t.Context()); err != nil {
			t.Fatal(err)
		}
		c.Close()
		if n := len(told); n == 0 || told[n-1] != Closed {
			t.Errorf("told: %v", told)
		}
		if err := c.Publish(t.Context(), "ops", "x", nil); bus.CodeOf(err) != bus.Unavailable {
			t.Errorf("published after the end: %v", err)
		}
		if _, err := c.Subscribe("ops", func(Message) {}); bus.CodeOf(err) != bus.Unavailable {
			t.Errorf("subscribed after the end: %v", err)
		}
	}
	for range 3 {
		round()
	}
}

// The Conn gives up only if it gets a notice that the user is revoked, and a server then refuses the
// user. It keeps trying after a refusal without a notice. It also keeps trying if the user was
// readmitted after the notice, and refused later.
func TestRevokedNeedsNoticeAndAuthError(t *testing.T) {
	for name, tt := range map[string]struct {
		told protocol.NoticeKind
		from int64 // number of the first connect that is refused
		want Status
	}{
		"told and refused":        {protocol.NoticeRevoked, 2, Revoked},
		"replaced and refused":    {protocol.NoticeRotated, 2, Revoked},
		"refused":                 {"", 2, Refused},
		"told, and refused later": {protocol.NoticeRevoked, 3, Refused},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			id := newIdentity(t)
			var connects, pings atomic.Int64
			refusals := make(chan struct{}, 1000)
			url, trust := scriptedServer(t, "Zm9vYmFyLTEyMw", func(say func(string), line string) bool {
				switch {
				case strings.HasPrefix(line, "CONNECT "):
					pings.Store(0)
					if connects.Add(1) >= tt.from {
						say("-ERR 'Authorization Violation'")
						refusals <- struct{}{}
						return false
					}
				case strings.HasPrefix(line, "SUB notice.") && connects.Load() == 1 && tt.told != "":
					body, _ := json.Marshal(protocol.Notice{V: 1, Key: new(id.Key())})
					sid := line[strings.LastIndexByte(line, ' ')+1:]
					say(fmt.Sprintf("MSG %s %s %d\r\n%s", protocol.NoticeSubject(id.Key(), tt.told), sid, len(body), body))
				case line == "PING":
					say("PONG")
					return pings.Add(1) <= 2 // close the connection after the pings that a connect needs
				}
				return true
			})
			status := make(chan Status, 100)
			c, err := Dial(t.Context(),
				DialConfig{URLs: []string{url}, TLS: trust, Identity: id, OnStatus: func(s Status) { status <- s }})
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			wait := func(want Status) {
				t.Helper()
				late := time.After(time.Minute)
				for {
					select {
					case s := <-status:
						if s == want {
							return
						}
						if s == Revoked {
							t.Fatal("it has given up")
						}
					case <-late:
						t.Fatalf("status %s, want %s", c.Status(), want)
					}
				}
			}
			wait(Connected)
			for range tt.from - 2 {
				_ = c.liveConn().nc.Flush()
				wait(Connected)
			}
			_ = c.liveConn().nc.Flush()
			wait(tt.want)
			<-refusals
			if tt.want == Refused {
				for range 3 {
					<-refusals
				}
				if s := c.Status(); s == Revoked {
					t.Error("it has given up")
				}
				return
			}
			select {
			case <-refusals:
				t.Error("it tries again")
			case <-time.After(500 * time.Millisecond):
			}
			if err := c.Publish(t.Context(), "ops", "x", nil); bus.CodeOf(err) != bus.Unauthenticated {
				t.Errorf("published: %v", err)
			}
			if err := c.Flush(t.Context()); bus.CodeOf(err) != bus.Unauthenticated {
				t.Errorf("flushed: %v", err)
			}
			if _, err := c.Subscribe("ops", func(Message) {}); bus.CodeOf(err) != bus.Unauthenticated {
				t.Errorf("subscribed: %v", err)
			}
		})
	}
}

// A subscription to a durable room, and a message that is never stored, end when the
// Conn is closed. They leave no goroutine behind.
func TestRoomLeaksNoGoroutines(t *testing.T) {
	checkNoGoroutineLeak(t)
	url, trust := untrustedServer(t, "Zm9vYmFyLTEyMw")
	id := newIdentity(t)
	f := newFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/v1/rooms/d":
			_, _ = io.WriteString(w, `{"room":{"room":"d","durable":true}}`)
		case "/v1/rooms/d/messages":
			_, _ = io.WriteString(w, `{"room":"d","messages":[],"last":0}`)
		default:
			_, _ = io.WriteString(w, `{"user":{"rooms":[{"room":"d","role":"writer","durable":true}]}}`)
		}
	})
	round := func() {
		api := f.client(t, id)
		defer api.Close()
		c, err := Dial(t.Context(), DialConfig{URLs: []string{url}, TLS: trust, Identity: id, API: api})
		if err != nil {
			t.Fatal(err)
		}
		room, err := c.Room(t.Context(), "d")
		if err != nil {
			t.Fatal(err)
		}
		if same, err := c.Room(t.Context(), "d"); err != nil || same != room {
			t.Errorf("another Room of the same room: %v", err)
		}
		sub, err := room.Subscribe(t.Context(), SubscribeOptions{}, func(Message) {})
		if err != nil {
			t.Fatal(err)
		}
		sending := room.PublishAsync(t.Context(), OutgoingMessage{Topic: "x"})
		c.Close()
		if _, err := sending.Wait(t.Context()); bus.CodeOf(err) != bus.Unavailable {
			t.Errorf("sent into the end: %v", err)
		}
		if _, err := room.PublishAsync(t.Context(),
			OutgoingMessage{Topic: "x"}).Wait(t.Context()); bus.CodeOf(err) != bus.Unavailable {
			t.Errorf("sent after the end: %v", err)
		}
		if _, err := room.Subscribe(t.Context(), SubscribeOptions{}, func(Message) {}); bus.CodeOf(err) != bus.Unavailable {
			t.Errorf("heard after the end: %v", err)
		}
		sub.Unsubscribe()
	}
	for range 3 {
		round()
	}
}
