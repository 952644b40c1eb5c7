package condition

import (
	"sync"
	"time"
)

// eventPeriod is how long a past failure is reported. It matches the alerts on the same counters.
const eventPeriod = time.Hour

// Recent turns a failure counter into a condition that clears an hour after the last failure. The zero value is ready, and safe
// for concurrent use.
type Recent struct {
	mu          sync.Mutex
	count       uint64
	increasedAt time.Time
}

// Observe takes the failure counter's current value, and reports whether the counter has increased within the last
// eventPeriod.
func (r *Recent) Observe(count uint64, now time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	if count > r.count {
		r.count = count
		r.increasedAt = now
	}
	return r.count > 0 && now.Sub(r.increasedAt) < eventPeriod
}

// Lasting measures how long a problem has been present, so that a brief one raises no condition. The zero value is ready.
type Lasting struct{ since time.Time }

// Observe records whether the problem is present now, and returns how long it has been present without a break.
func (l *Lasting) Observe(isPresent bool, now time.Time) time.Duration {
	if !isPresent {
		l.since = time.Time{}
		return 0
	}
	if l.since.IsZero() {
		l.since = now
	}
	return now.Sub(l.since)
}
