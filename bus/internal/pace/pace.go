package pace

import (
	"context"
	"math/rand/v2"
	"time"
)

// Backoff is the delay between attempts. It doubles with each use, up to a limit.
type Backoff struct {
	Delay time.Duration // what next returns
	Limit time.Duration
}

// Next returns the delay before the next attempt, and doubles it for the one after.
func (b *Backoff) Next() time.Duration {
	d := b.Delay
	b.Delay = min(2*d, b.Limit)
	return d
}

// Jitter returns a random duration within half of d on either side, so that clients do not all retry at once.
func Jitter(d time.Duration) time.Duration { return d/2 + rand.N(d) }

// JitterBelow is like jitter, but never returns more than d.
func JitterBelow(d time.Duration) time.Duration { return d/2 + rand.N(d/2+1) }

// Sleep waits for d and returns true. It returns false if ctx is canceled first.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}
