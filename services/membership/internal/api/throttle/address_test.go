package throttle

import (
	"net/http"
	"net/http/httptest"
	"net/netip"
	"testing"
)

// X-Forwarded-For counts only from a trusted proxy, and only the address that the
// proxy itself has added.
func TestClientAddress(t *testing.T) {
	trusted := []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("fd00::/8")}
	for _, tt := range []struct {
		peer      string
		forwarded []string
		want      string
	}{
		{"198.18.0.1:1", nil, "198.18.0.1"},
		{"198.18.0.1:1", []string{"203.0.113.1"}, "198.18.0.1"},
		{"10.0.0.1:1", nil, "10.0.0.1"},
		{"10.0.0.1:1", []string{"203.0.113.1"}, "203.0.113.1"},
		{"10.0.0.1:1", []string{"1.2.3.4, 203.0.113.1"}, "203.0.113.1"},
		{"10.0.0.1:1", []string{"1.2.3.4", "203.0.113.1, 10.0.0.2"}, "203.0.113.1"},
		{"10.0.0.1:1", []string{"203.0.113.1:4711"}, "203.0.113.1"},
		{"10.0.0.1:1", []string{"10.0.0.3, 10.0.0.2"}, "10.0.0.1"},
		{"10.0.0.1:1", []string{"203.0.113.1, unknown"}, "10.0.0.1"},
		{"10.0.0.1:1", []string{"203.0.113.1, <script>"}, "10.0.0.1"},
		{"[fd00::1]:1", []string{"2001:db8::5"}, "2001:db8::5"},
		{"[::ffff:10.0.0.1]:1", []string{"203.0.113.1"}, "203.0.113.1"},
	} {
		r := httptest.NewRequest("GET", "/", nil)
		r.RemoteAddr = tt.peer
		for _, f := range tt.forwarded {
			r.Header.Add("X-Forwarded-For", f)
		}
		if got := ClientAddress(r, trusted); got.String() != tt.want {
			t.Errorf("%s %q: %s, want %s", tt.peer, tt.forwarded, got, tt.want)
		}
	}
	if NetworkOf(netip.MustParseAddr("2001:db8::1")) != NetworkOf(netip.MustParseAddr("2001:db8::2")) ||
		NetworkOf(netip.MustParseAddr("2001:db8::1")) == NetworkOf(netip.MustParseAddr("2001:db8:0:1::1")) {
		t.Error("budgets of IPv6 are not those of a /64")
	}
}

// FuzzClientAddress: a client cannot choose the address whose rate limit its request uses. That is the
// peer's own address, or the last one that a trusted proxy has added.
func FuzzClientAddress(f *testing.F) {
	trusted := []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("fd00::/8")}
	for _, s := range []string{
		"203.0.113.9", "10.1.1.1", "1.2.3.4, 10.0.0.1", "evil, 1.2.3.4", "::ffff:10.0.0.1",
		"fe80::1%eth0", "[2001:db8::1]:443", ",,", "", "1.2.3.4:99, unknown", "203.0.113.9\n10.0.0.1",
	} {
		f.Add("198.51.100.7:1234", s)
		f.Add("10.0.0.2:1234", s)
		f.Add("[fd00::2]:1234", s)
	}
	f.Fuzz(func(t *testing.T, peer, forwarded string) {
		r := httptest.NewRequest(http.MethodGet, "/", nil)
		r.RemoteAddr = peer
		plain := ClientAddress(r, nil)
		r.Header["X-Forwarded-For"] = []string{forwarded}
		if got := ClientAddress(r, nil); got != plain {
			t.Errorf("%q without proxies is %s with the header, %s without", peer, got, plain)
		}
		got := ClientAddress(r, trusted)
		if !containsAddr(trusted, plain) && got != plain {
			t.Errorf("%q is no proxy and passes for %s by %q", peer, got, forwarded)
		}
		if got.Zone() != "" || got.Is4In6() {
			t.Errorf("%q, %q: %s has two spellings", peer, forwarded, got)
		}
		if containsAddr(trusted, plain) {
			r.Header["X-Forwarded-For"] = []string{forwarded + ", 203.0.113.50"}
			if got := ClientAddress(r, trusted); got != netip.MustParseAddr("203.0.113.50") {
				t.Errorf("the proxy saw 203.0.113.50, and by %q it is %s", forwarded, got)
			}
		}
		if b := NetworkOf(got); got.IsValid() && (!b.IsValid() || !b.Contains(got) || b.Bits() < 32) {
			t.Errorf("%s has the budget %s", got, b)
		}
	})
}
