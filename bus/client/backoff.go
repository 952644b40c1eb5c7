package client

import (
	"context"
	"math/rand/v2"
	"time"
)

// backoff is the delay between attempts. It doubles with each use, up to a limit.
type backoff struct {
	delay time.Duration // what next returns
	limit time.Duration
}

// newRetryBackoff returns the backoff for a request or message that a caller is waiting for.
func newRetryBackoff() backoff { return backoff{delay: minRetryDelay, limit: maxRetryDelay} }

// next returns the delay before the next attempt, and doubles it for the one after.
func (b *backoff) next() time.Duration {
	d := b.delay
	b.delay = min(2*d, b.limit)
	return d
}

// backoffAfter returns how long to wait after the given number of consecutive failures. The delay starts at
// minReconnectDelay, doubles up to maxReconnectDelay, and has jitter.
func backoffAfter(failures int) time.Duration {
	b := backoff{delay: minReconnectDelay, limit: maxReconnectDelay}
	for ; failures > 0 && b.delay < b.limit; failures-- {
		b.next()
	}
	return jitterBelow(b.delay)
}

// jitter returns a random duration within half of d on either side, so that clients do not all retry at once.
func jitter(d time.Duration) time.Duration { return d/2 + rand.N(d) }

// jitterBelow is like jitter, but never returns more than d.
func jitterBelow(d time.Duration) time.Duration { return d/2 + rand.N(d/2+1) }

// sleep waits for d and returns true. It returns false if ctx is canceled first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// waitForSignal waits for a signal from notify and returns true. It returns false if ctx is canceled first.
func waitForSignal(ctx context.Context, signal <-chan struct{}) bool {
	select {
	case <-ctx.Done():
		return false
	case <-signal:
		return true
	}
}

// notify signals ch without blocking. If a signal is already waiting there, it does nothing.
func notify(ch chan struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}
