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
	// maxCachedNonces limits the nonces per retention period. They take about 10 MiB. One admin can use
	// 9,000 in that time, another user 1,000.
	maxCachedNonces = 1 << 18
)

// nonceCache remembers the nonces of the requests that only this process may accept. It is
// safe for concurrent use.
type nonceCache struct {
	capacity int

	mu                sync.Mutex
	rotatedAt         time.Time
	current, previous map[[16]byte]struct{} // nonces since rotatedAt, and those of the period before
}

// consume marks a nonce of a key as used. The error is Unauthenticated if it was used
// before. It is Conflict if there is no space for it; the client must then sign with a
// nonce that all nodes share.
func (s *nonceCache) consume(key bus.UserKey, nonce string, now time.Time) error {
	sum := sha256.Sum256(append(key[:], nonce...))
	id := [16]byte(sum[:])
	s.mu.Lock()
	defer s.mu.Unlock()
	if age := now.Sub(s.rotatedAt); s.current == nil || age > nonceRetention {
		s.previous, s.current, s.rotatedAt = s.current, map[[16]byte]struct{}{}, now
	}
	_, young := s.current[id]
	_, old := s.previous[id]
	if young || old {
		return bus.E(bus.Unauthenticated, "the nonce was used before")
	}
	if len(s.current) >= s.capacity {
		return bus.E(bus.Conflict, "this node remembers too many nonces")
	}
	s.current[id] = struct{}{}
	return nil
}
