package bridge

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nkeys"

	"github.com/prometheus/client_golang/prometheus"
	"unibus.internal/bus"
)

func newTestBridge(maxConnections int) *Bridge {
	return New(Config{MaxConnections: maxConnections, Metrics: prometheus.NewRegistry()})
}

func addFrom(t *testing.T, b *Bridge, network string, at time.Time) (*session, error) {
	s := newSession(t.Context(), b, Peer{Network: netip.MustParsePrefix(network)})
	s.began = at
	return s, b.add(s)
}

// A flood takes at most the places for logins, and gives one up to each other network.
func TestFloodDisplacesItself(t *testing.T) {
	b, now := newTestBridge(10_000), time.Now()
	patient, _ := addFrom(t, b, "192.0.2.1/32", now)
	first, _ := addFrom(t, b, "192.0.2.66/32", now)
	for range 1000 {
		_, _ = addFrom(t, b, "192.0.2.66/32", now)
	}
	if len(b.pendingLogins) != 256 || first.ctx.Err() != nil {
		t.Fatalf("%d logins wait, and the first of the flood has ended: %v", len(b.pendingLogins), first.ctx.Err())
	}
	if _, err := addFrom(t, b, "192.0.2.2/32", now); err != nil || first.rejectionReason(nil) != "evicted" {
		t.Errorf("another network gets %v, and the oldest of the flood %q", err, first.rejectionReason(nil))
	}
	if _, err := addFrom(t, b, "192.0.2.66/32", now.Add(2*time.Second)); err != nil || patient.ctx.Err() != nil {
		t.Errorf("a neighbour of the flood gets %v, and the oldest login of all %v", err, patient.ctx.Err())
	}
}

func TestUsersAreLimitedAndNeverEvicted(t *testing.T) {
	b, now := newTestBridge(1), time.Now()
	user, _ := addFrom(t, b, "192.0.2.1/32", now)
	b.markLoggedIn(user)
	if _, err := addFrom(t, b, "192.0.2.2/32", now.Add(time.Hour)); err == nil || user.ctx.Err() != nil {
		t.Errorf("one more gets %v, and the user %v", err, user.ctx.Err())
	}
	b.remove(user)
	if _, err := addFrom(t, b, "192.0.2.2/32", now); err != nil {
		t.Errorf("after the user has left: %v", err)
	}
}

func TestBytesBeforeTheLoginAreLimited(t *testing.T) {
	ours, theirs := net.Pipe()
	defer closeTCP(ours)
	go func() {
		_, _ = theirs.Write(make([]byte, 1<<20))
		_ = theirs.Close()
	}()
	if n, err := io.Copy(io.Discard, &limitedConn{Conn: ours}); n > 32<<10 || !errors.Is(err, rejection("size")) {
		t.Errorf("%d bytes are read, then %v", n, err)
	}
}

// Only known operations pass, and the bridge and the server agree where each one ends.
func TestCheckClientLine(t *testing.T) {
	for line, want := range map[string]int{
		"PUB a 5\r\n": 7, "pub\ta b 0 \r\n": 2, "HPUB a b 12 20\r\n": 22, "SUB a 1\r\n": 0, "UNSUB 1\r\n": 0, "ping\r\n": 0, "PONG\r\n": 0,
		"CONNECT {}\r\n": -1, "connect{}\r\n": -1, " CONNECT {}\r\n": -1, "INFO {}\r\n": -1, "RMSG a b 0\r\n": -1, "\r\n": -1, "\n": -1,
		"SUB \n": -1, "PUB a 5\n": -1, "PUB a 1\r 50\r\n": -1, "PUB a -1\r\n": -1, "PUB a +5\r\n": -1, "PUB \r\n": -1, "PUBLISH a 5\r\n": -1,
		"PUB a 99999999999999999999\r\n": -1, "PUB a\v5\r\n": -1,
	} {
		got, err := checkClientLine([]byte(line))
		if err != nil {
			got = -1
		}
		if got != want {
			t.Errorf("%q: %d, want %d", line, got, want)
		}
	}
}

// Whatever a client sends, the server gets one line with the key or login token that the bridge will check, and no other
// credential.
func FuzzClientLine(f *testing.F) {
	pair, _ := nkeys.FromRawSeed(nkeys.PrefixByteUser, nkeys.AlgEd25519, make([]byte, 32))
	key, _ := pair.PublicKey()
	f.Add([]byte(`CONNECT {"nkey":"x","NKEY":"` + key + `","sig":"s","pass":"p","name":"a\r\nb"}` + "\r\n"))
	f.Add([]byte(`CONNECT {"nkey":"` + key + `","sig":"s","auth_token":"secret"}` + "\r\n"))
	f.Add([]byte(`CONNECT {"sig":"s","user":"` + key + `","pass":"APP_shop"}` + "\r\n"))
	f.Add([]byte(`CONNECT {"user":"web","pass":"ubt_0123456789abcdef_` + strings.Repeat("a", 32) + `"}` + "\r\n"))
	f.Add([]byte("HPUB a 1 2\r\n"))
	f.Fuzz(func(t *testing.T, line []byte) {
		options, claimed, err := parseConnect(line, netip.MustParseAddr("192.0.2.1"))
		if _, refused := checkClientLine(line); err == nil && refused == nil {
			t.Fatalf("%q passes as a login, and after one", line)
		}
		if err != nil {
			return
		}
		var sent bytes.Buffer
		out := bufio.NewWriter(&sent)
		writeJSONLine(out, "CONNECT", options)
		_ = out.Flush()
		begins := `CONNECT {"nkey":"` + claimed.NKey + `"`
		_, isLoginToken := bus.LoginTokenID(options.Token)
		_, isAccount := bus.AppAccountOf(options.Token)
		if isLoginToken {
			begins = `CONNECT {"auth_token":"` + claimed.Token + `"`
		} else if options.Token != "" && !isAccount {
			t.Fatalf("%q passes the token %q on", line, options.Token)
		}
		if s := sent.String(); strings.Count(s, "\n") != 1 || !strings.HasPrefix(s, begins) ||
			strings.Contains(s, `"pass":`) || strings.Contains(s, `"user":`) || !strings.HasPrefix(options.Name, "[wss 192.0.2.1]") {
			t.Fatalf("%q becomes %q", line, s)
		}
	})
}
