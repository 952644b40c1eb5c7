package client

import (
	"context"
	"math/rand/v2"
	"time"
)

// backoff returns how long to wait after the given number of failed rounds of attempts. The delay grows exponentially
// up to maxReconnectDelay, and has jitter so that clients do not all retry at once.
func backoff(rounds int) time.Duration {
	d := min(minReconnectDelay<<min(rounds, 10), maxReconnectDelay)
	return d/2 + rand.N(d/2+1)
}

// sleep waits for d. It returns false if ctx ends before.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// waitForSignal waits for a signal from notify. It returns false if ctx ends first.
func waitForSignal(ctx context.Context, poked <-chan struct{}) bool {
	select {
	case <-ctx.Done():
		return false
	case <-poked:
		return true
	}
}

func notify(ch chan struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}
