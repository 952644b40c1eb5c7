package throttle

import (
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
)

// ClientAddress returns the address of the client that sent r. That is the TCP peer or, behind a trusted proxy, the
// last address in X-Forwarded-For that is not a trusted proxy. It is used for rate limits, the log and the audit log,
// never for authorization.
func ClientAddress(r *http.Request, trusted []netip.Prefix) netip.Addr {
	peer := parseAddress(r.RemoteAddr)
	if !containsAddr(trusted, peer) {
		return peer
	}

	hops := strings.Split(strings.Join(r.Header.Values("X-Forwarded-For"), ","), ",")
	for _, text := range slices.Backward(hops) {
		hop := parseAddress(strings.TrimSpace(text))
		if !hop.IsValid() {
			return peer // the addresses before it may be forged
		}
		if !containsAddr(trusted, hop) {
			return hop
		}
	}
	return peer
}

func containsAddr(prefixes []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(prefixes, func(p netip.Prefix) bool { return p.Contains(a) })
}

// parseAddress parses an IP address with an optional port, and normalizes it by removing any IPv4-in-IPv6 mapping and
// zone. It returns the zero Addr if s is invalid.
func parseAddress(s string) netip.Addr {
	if host, _, err := net.SplitHostPort(s); err == nil {
		s = host
	}
	a, err := netip.ParseAddr(s)
	if err != nil {
		return netip.Addr{}
	}
	return a.Unmap().WithZone("")
}

// NetworkOf returns the network that shares one rate limit with a: the address itself for IPv4, or its /64 for
// IPv6, because one client can use all addresses of such a network.
func NetworkOf(a netip.Addr) netip.Prefix {
	bits := 32
	if a.Is6() {
		bits = 64
	}
	p, err := a.Prefix(bits)
	if err != nil {
		return netip.Prefix{}
	}
	return p
}
