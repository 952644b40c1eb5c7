package client

import (
	"context"
	"time"

	"unibus.internal/bus/internal/pace"
)

// newRetryBackoff returns the backoff for a request or message that a caller is waiting for.
func newRetryBackoff() pace.Backoff { return pace.Backoff{Delay: minRetryDelay, Limit: maxRetryDelay} }

// backoffAfter returns how long to wait after the given number of consecutive failures. The delay starts at
// minReconnectDelay, doubles up to maxReconnectDelay, and has jitter.
func backoffAfter(failures int) time.Duration {
	b := pace.Backoff{Delay: minReconnectDelay, Limit: maxReconnectDelay}
	for ; failures > 0 && b.Delay < b.Limit; failures-- {
		b.Next()
	}
	return pace.JitterBelow(b.Delay)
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
