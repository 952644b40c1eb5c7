package api

import (
	"crypto/sha256"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sig"
)

const (
	// nonceRetention is the minimum time for which a nonce is remembered. Requests are valid for twice
	// sig.Window; the extra minute allows for a clock that is set back.
	nonceRetention = 2*sig.Window + time.Minute
	// maxCachedNonces limits the nonces that a nonceCache stores per nonceRetention period. That many take about 10
	// MiB. One admin can use 9,000 in that period, and any other user 1,000.
	maxCachedNonces = 1 << 18
)

// nonceCache prevents replays of requests whose signature is bound to this process, by remembering their nonces in
// memory. It is safe for concurrent use.
type nonceCache struct {
	capacity int

	mu                sync.Mutex
	rotatedAt         time.Time
	current, previous map[[16]byte]struct{} // nonces since rotatedAt, and those of the period before
}

// consume marks a nonce as used by key. It returns a bus.Unauthenticated error if the nonce was used before. If the
// cache is full it returns a bus.Conflict error; the client must then sign a request that is not bound to this process,
// whose nonce is stored in the cluster.
func (c *nonceCache) consume(key bus.UserKey, nonce string, now time.Time) error {
	sum := sha256.Sum256(append(key[:], nonce...))
	id := [16]byte(sum[:]) // a truncated hash saves memory

	c.mu.Lock()
	defer c.mu.Unlock()

	// Rotate the two maps, so that each nonce is remembered for at least nonceRetention.
	if age := now.Sub(c.rotatedAt); c.current == nil || age > nonceRetention {
		c.previous = c.current
		c.current = map[[16]byte]struct{}{}
		c.rotatedAt = now
	}

	_, inCurrent := c.current[id]
	_, inPrevious := c.previous[id]
	if inCurrent || inPrevious {
		return bus.E(bus.Unauthenticated, "the nonce was used before")
	}
	if len(c.current) >= c.capacity {
		return bus.E(bus.Conflict, "this node's replay cache is full")
	}
	c.current[id] = struct{}{}
	return nil
}
