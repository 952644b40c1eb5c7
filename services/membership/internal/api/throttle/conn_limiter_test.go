package throttle

import (
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"testing"
	"time"

	"unibus.internal/bus"
)

// newConnLimitedServer returns a server with a connection limit. It serves every request; a request for
// /me counts as authenticated.
func newConnLimitedServer(t *testing.T, limit int, proxies ...netip.Prefix) (*httptest.Server, *ConnLimiter) {
	t.Helper()
	d := NewConnLimiter(limit, proxies)
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/me" && !d.MarkAuthenticated(r.Context(), bus.UserKey{1}) {
			w.Header().Set("Connection", "close")
		}
	}))
	s.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug)
	s.Config.ConnState, s.Config.ConnContext = d.OnConnState, d.ConnContext
	s.StartTLS()
	t.Cleanup(s.Close)
	return s, d
}

// An address that leaves many connections open loses its own ones. Other clients
// are served at once, and connections with a user stay open.
func TestConnLimiterEvictsAnonymousFirst(t *testing.T) {
	s, d := newConnLimitedServer(t, 20)
	user := s.Client()
	ask := func(path string) {
		t.Helper()
		r, err := user.Get(s.URL + path)
		if err != nil {
			t.Fatalf("%s: %v", path, err)
		}
		_ = r.Body.Close()
	}
	ask("/me")
	for range 100 {
		c, err := net.DialTimeout("tcp", s.Listener.Addr().String(), 5*time.Second)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		ask("/me")
	}
	other := &http.Client{Transport: &http.Transport{TLSClientConfig: s.Client().Transport.(*http.Transport).TLSClientConfig}, Timeout: 5 * time.Second}
	r, err := other.Get(s.URL + "/healthz")
	if err != nil {
		t.Fatalf("a load balancer: %v", err)
	}
	_ = r.Body.Close()
	other.CloseIdleConnections()
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.conns) > 20 {
		t.Errorf("%d connections are open, and 20 may be", len(d.conns))
	}
	if d.perUser[bus.UserKey{1}] != 1 {
		t.Errorf("the user has %d connections", d.perUser[bus.UserKey{1}])
	}
}

// The connections of one address are limited, but not those of a load balancer.
func TestConnLimitPerAddress(t *testing.T) {
	for _, c := range []struct {
		proxies []netip.Prefix
		want    int
	}{{nil, maxAnonConnsPerAddress}, {[]netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}, maxAnonConnsPerAddress + 10}} {
		d := NewConnLimiter(10*maxAnonConnsPerAddress, c.proxies)
		for range maxAnonConnsPerAddress + 10 {
			ours, theirs := net.Pipe()
			t.Cleanup(func() { _, _ = ours.Close(), theirs.Close() })
			d.OnConnState(loopbackConn{ours}, http.StateNew)
		}
		if len(d.conns) != c.want || d.anonymous.Len() != c.want {
			t.Errorf("with the proxies %v %d connections are open", c.proxies, len(d.conns))
		}
		for conn := range d.conns {
			d.OnConnState(conn, http.StateClosed)
		}
		if len(d.conns)+d.anonymous.Len()+len(d.anonPerAddress)+len(d.perUser) != 0 {
			t.Errorf("something is left: %+v", d)
		}
	}
}

// loopbackConn is a net.Conn whose remote address is 127.0.0.1.
type loopbackConn struct{ net.Conn }

func (loopbackConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 1} }
