package api

import (
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"unibus.internal/bus"
)

// Rate limits how often a client may send a request.
type Rate struct {
	PerSecond float64
	Burst     int
}

// maxRate is the highest rate, and the highest burst, that an operator can set.
const maxRate = 1_000_000

// ParseRate parses "50:200": 50 requests a second, and 200 at once.
func ParseRate(s string) (Rate, error) {
	per, burst, ok := strings.Cut(s, ":")
	p, err1 := strconv.ParseFloat(per, 64)
	b, err2 := strconv.Atoi(burst)
	isInRange := p > 0 && p <= maxRate && b >= 1 && b <= maxRate
	if !ok || err1 != nil || err2 != nil || !isInRange {
		return Rate{}, fmt.Errorf("rate %q is not PER_SECOND:BURST, such as 50:200", s)
	}
	return Rate{PerSecond: p, Burst: b}, nil
}

// adminRateFactor is how many times more requests a second an admin may send than another
// user. Otherwise one member could keep two processors of each node busy, and a revoke
// would take ten times as long.
const adminRateFactor = 10

// maxBuckets is the maximum number of token buckets in each of a rateLimiter's two maps.
const maxBuckets = 8192

// rateLimiter keeps a token bucket for each key, in bounded memory. Buckets live in two maps: when the current map is
// full, it becomes the previous one, and the old previous map is dropped. That resets some limits, but an attacker with
// enough addresses to cause it has many buckets anyway.
type rateLimiter[K comparable] struct {
	rate Rate

	mu                sync.Mutex
	current, previous map[K]*rate.Limiter
}

func newRateLimiter[K comparable](r Rate) *rateLimiter[K] {
	return &rateLimiter[K]{rate: r, current: map[K]*rate.Limiter{}}
}

// allow uses one token. If there is none, it returns the time to wait.
func (l *rateLimiter[K]) allow(k K, now time.Time) (wait time.Duration, ok bool) {
	l.mu.Lock()
	b := l.current[k]
	if b == nil {
		if b = l.previous[k]; b == nil {
			b = rate.NewLimiter(rate.Limit(l.rate.PerSecond), l.rate.Burst)
		}
		if len(l.current) >= maxBuckets {
			l.previous = l.current
			l.current = map[K]*rate.Limiter{}
		}
		l.current[k] = b
	}
	l.mu.Unlock()
	if b.AllowN(now, 1) {
		return 0, true
	}
	return time.Duration(float64(time.Second) / l.rate.PerSecond), false
}

// semaphore limits the concurrent use of a scarce resource, such as memory for large bodies, in total and
// per user. Only authorized users may acquire a slot; otherwise unauthenticated clients could block
// everybody.
type semaphore struct {
	resourceName         string // the text for the error if all are taken
	maxTotal, maxPerUser int    // limits of the node and of one user

	mu      sync.Mutex
	total   int
	perUser map[bus.UserKey]int
}

func newSemaphore(what string, limit, perUserLimit int) *semaphore {
	return &semaphore{resourceName: what, maxTotal: limit, maxPerUser: perUserLimit, perUser: map[bus.UserKey]int{}}
}

// acquire takes a slot without blocking. The caller must call release to return it.
func (s *semaphore) acquire(k bus.UserKey) (release func(), err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.total >= s.maxTotal:
		return nil, bus.E(bus.Unavailable, "this node has too many %s", s.resourceName)
	case s.perUser[k] >= s.maxPerUser:
		return nil, &rateLimitedError{bus.E(bus.Unavailable, "one user may have %d %s on a node, and you have reached that limit",
			s.maxPerUser, s.resourceName).WithHint("wait for one of them to finish, then try again"), time.Second}
	}
	s.total++
	addCount(s.perUser, k, 1)
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.total--
		addCount(s.perUser, k, -1)
	}, nil
}

func (s *semaphore) inUse() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.total
}

// clientAddress returns the address of the sender. That is the peer or, behind a trusted proxy, the last
// address in X-Forwarded-For that is not a trusted proxy. It is used for rate limits, the log and the
// audit log, never for authorization.
func clientAddress(r *http.Request, trusted []netip.Prefix) netip.Addr {
	peer := parseAddress(r.RemoteAddr)
	if !containsAddr(trusted, peer) {
		return peer
	}
	hops := strings.Split(strings.Join(r.Header.Values("X-Forwarded-For"), ","), ",")
	for i := len(hops) - 1; i >= 0; i-- {
		hop := parseAddress(strings.TrimSpace(hops[i]))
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

// rateLimitPrefix returns the network that shares one rate limit: an IPv4 address, or an IPv6 /64, because one
// client can use all addresses of such a network.
func rateLimitPrefix(a netip.Addr) netip.Prefix {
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
