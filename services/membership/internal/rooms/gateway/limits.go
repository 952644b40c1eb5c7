package gateway

import (
	"sync"
	"time"

	"golang.org/x/time/rate"

	"unibus.internal/bus"
)

// rateLimits are the rate limits of each user at one node.
type rateLimits struct {
	pulls     *limiter
	calls     *limiter // every other API request
	creations *limiter // new consumers; each is a write of the whole cluster
	changes   *limiter // changes of durable consumers; each is an entry of the audit log
	denials   *limiter // rejections that are written to the audit log
}

func newRateLimits() rateLimits {
	return rateLimits{
		pulls: newLimiter(10_000, 20_000), calls: newLimiter(1000, 2000), creations: newLimiter(20, 100),
		changes: newLimiter(1, 200), denials: newLimiter(0.2, 20),
	}
}

// limiter is a rate limiter with one token bucket per user. Buckets are never evicted, but only users who can connect
// get one, which bounds its size.
type limiter struct {
	perSecond rate.Limit
	burst     int

	mu      sync.Mutex
	buckets map[bus.UserKey]*rate.Limiter
}

func newLimiter(perSecond rate.Limit, burst int) *limiter {
	return &limiter{perSecond: perSecond, burst: burst, buckets: map[bus.UserKey]*rate.Limiter{}}
}

// allow takes a token, and reports whether there was one.
func (l *limiter) allow(user bus.UserKey, now time.Time) bool { return l.bucketOf(user).AllowN(now, 1) }

// hasToken reports whether allow would succeed.
func (l *limiter) hasToken(user bus.UserKey, now time.Time) bool {
	return l.bucketOf(user).TokensAt(now) >= 1
}

func (l *limiter) bucketOf(user bus.UserKey) *rate.Limiter {
	l.mu.Lock()
	defer l.mu.Unlock()
	b := l.buckets[user]
	if b == nil {
		b = rate.NewLimiter(l.perSecond, l.burst)
		l.buckets[user] = b
	}
	return b
}

// Limits of the API requests in flight at one node. A user may have 50 connections, which may all start at once.
const (
	maxCallsPerUser = 128
	maxCalls        = 2048
)

// callSlots counts the API requests in flight. The zero value is ready to use.
type callSlots struct {
	mu      sync.Mutex
	byUser  map[bus.UserKey]int
	total   int
	closed  bool
	running sync.WaitGroup
}

// acquire reports whether a user may have another request in flight. If so, call release at its end.
func (s *callSlots) acquire(user bus.UserKey) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed || s.total >= maxCalls || s.byUser[user] >= maxCallsPerUser {
		return false
	}
	setInLazyMap(&s.byUser, user, s.byUser[user]+1)
	s.total++
	s.running.Add(1)
	return true
}

func (s *callSlots) release(user bus.UserKey) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.byUser[user]--
	if s.byUser[user] == 0 {
		delete(s.byUser, user)
	}
	s.total--
	s.running.Done()
}

// wait rejects further requests, and waits for those in flight.
func (s *callSlots) wait() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.running.Wait()
}
