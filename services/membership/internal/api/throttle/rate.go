package throttle

import (
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"unibus.internal/bus"
	"unibus.internal/services/membership/internal/api/problem"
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

// maxBuckets is the maximum number of token buckets in each of a RateLimiter's two maps.
const maxBuckets = 8192

// RateLimiter keeps a token bucket for each key, in bounded memory. Buckets live in two maps: when the current map is
// full, it becomes the previous one, and the old previous map is dropped. That resets some limits, but an attacker with
// enough addresses to cause it has many buckets anyway.
type RateLimiter[K comparable] struct {
	Rate Rate

	mu                sync.Mutex
	current, previous map[K]*rate.Limiter
}

// NewRateLimiter returns a RateLimiter that allows each key the rate r.
func NewRateLimiter[K comparable](r Rate) *RateLimiter[K] {
	return &RateLimiter[K]{Rate: r, current: map[K]*rate.Limiter{}}
}

// Allow takes one token from the bucket for key. If the bucket is empty, it returns false and how long to wait for the
// next token.
func (l *RateLimiter[K]) Allow(key K, now time.Time) (wait time.Duration, ok bool) {
	l.mu.Lock()
	bucket := l.current[key]
	if bucket == nil {
		// Carry the bucket over from the previous map, or else start a full one.
		bucket = l.previous[key]
		if bucket == nil {
			bucket = rate.NewLimiter(rate.Limit(l.Rate.PerSecond), l.Rate.Burst)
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
	return time.Duration(float64(time.Second) / l.Rate.PerSecond), false
}

// TooManyRequests returns the error for a client that exceeds the rate r. limitKind is "address" or "key", and setting
// is the name of the environment variable that configures the rate.
func TooManyRequests(retry time.Duration, limitKind string, r Rate, setting string) error {
	return problem.RateLimited(
		bus.E(bus.Unavailable, "too many requests from this %s: the limit is %g a second, and %d at once", limitKind,
			r.PerSecond, r.Burst).
			WithHint("ask again in a second, and less often; %s in membership.env is the limit", setting), retry,
	)
}
