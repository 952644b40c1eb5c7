package throttle

import (
	"testing"
	"time"
)

// A limiter has a limited size, and keeps the active clients.
func TestLimiterIsBounded(t *testing.T) {
	l := NewRateLimiter[int](Rate{PerSecond: 0.001, Burst: 1})
	now := time.Now()
	for i := range 5 * maxBuckets {
		l.Allow(i, now)
		l.Allow(-1, now)
	}
	if n := len(l.current) + len(l.previous); n > 2*maxBuckets {
		t.Errorf("%d buckets", n)
	}
	if _, ok := l.Allow(-1, now); ok {
		t.Error("an active key got a new budget")
	}
	for _, s := range []string{"", "50", "50:", ":5", "0:5", "-1:5", "5:0", "nan:5", "inf:5", "1:1:1"} {
		if _, err := ParseRate(s); err == nil {
			t.Errorf("rate %q was taken", s)
		}
	}
}
