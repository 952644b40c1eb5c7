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

// ParseRate parses a rate in the form PER_SECOND:BURST. For example, "50:200" allows 50 requests a second, in bursts of
// up to 200.
func ParseRate(s string) (Rate, error) {
	perSecondText, burstText, ok := strings.Cut(s, ":")
	perSecond, err1 := strconv.ParseFloat(perSecondText, 64)
	burst, err2 := strconv.Atoi(burstText)
	isInRange := perSecond > 0 && perSecond <= maxRate && burst >= 1 && burst <= maxRate
	if !ok || err1 != nil || err2 != nil || !isInRange {
		return Rate{}, fmt.Errorf("rate %q is not PER_SECOND:BURST, such as 50:200", s)
	}
	return Rate{PerSecond: perSecond, Burst: burst}, nil
}

// adminRateFactor is how many times more requests a second an admin may send than another user. Otherwise one member
// could keep two CPUs of each node busy, and a revocation would take ten times as long.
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

// allow takes one token from the bucket for key. If the bucket is empty, it returns false and how long to wait for the
// next token.
func (l *rateLimiter[K]) allow(key K, now time.Time) (wait time.Duration, ok bool) {
	l.mu.Lock()
	bucket := l.current[key]
	if bucket == nil {
		// Carry the bucket over from the previous map, or else start a full one.
		if bucket = l.previous[key]; bucket == nil {
			bucket = rate.NewLimiter(rate.Limit(l.rate.PerSecond), l.rate.Burst)
		}

		// Bound the memory: when the current map is full, it replaces the previous one.
		if len(l.current) >= maxBuckets {
			l.previous = l.current
			l.current = map[K]*rate.Limiter{}
		}
		l.current[key] = bucket
	}
	l.mu.Unlock()

	if bucket.AllowN(now, 1) {
		return 0, true
	}
	return time.Duration(float64(time.Second) / l.rate.PerSecond), false
}

// semaphore limits the concurrent use of a scarce resource, such as memory for large bodies, in total and
// per user. Only authorized users may acquire a slot; otherwise unauthenticated clients could block
// everybody.
type semaphore struct {
	resourceName         string // names the resource in error messages
	maxTotal, maxPerUser int    // limits for the node and for one user

	mu      sync.Mutex
	total   int
	perUser map[bus.UserKey]int
}

func newSemaphore(what string, limit, perUserLimit int) *semaphore {
	return &semaphore{resourceName: what, maxTotal: limit, maxPerUser: perUserLimit, perUser: map[bus.UserKey]int{}}
}

// acquire takes a slot for user without blocking. It fails if the node or the user has reached its limit. On success,
// the caller must call release to return the slot.
func (s *semaphore) acquire(user bus.UserKey) (release func(), err error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	switch {
	case s.total >= s.maxTotal:
		return nil, bus.E(bus.Unavailable, "this node has too many %s", s.resourceName)
	case s.perUser[user] >= s.maxPerUser:
		return nil, &rateLimitedError{bus.E(bus.Unavailable, "one user may have %d %s on a node, and you have reached that limit",
			s.maxPerUser, s.resourceName).WithHint("wait for one of them to finish, then try again"), time.Second}
	}

	s.total++
	addCount(s.perUser, user, 1)
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.total--
		addCount(s.perUser, user, -1)
	}, nil
}

func (s *semaphore) inUse() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.total
}

// clientAddress returns the address of the client that sent r. That is the TCP peer or, behind a trusted proxy, the
// last address in X-Forwarded-For that is not a trusted proxy. It is used for rate limits, the log and the audit log,
// never for authorization.
func clientAddress(r *http.Request, trusted []netip.Prefix) netip.Addr {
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

// rateLimitPrefix returns the network that shares one rate limit with a: the address itself for IPv4, or its /64 for
// IPv6, because one client can use all addresses of such a network.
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
