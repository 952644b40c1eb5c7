package callout

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"sync"
	"time"

	"unibus.internal/bus"
)

// RateLimit limits the rate at which one user may connect.
type RateLimit struct {
	PerSecond, Burst int
}

// DefaultRateLimit allows all clients of a user to reconnect at once after an outage.
const DefaultRateLimit = "20:400"

// ParseRateLimit parses "20:400": 20 connects a second, and 400 at once.
func ParseRateLimit(s string) (RateLimit, error) {
	var limit RateLimit
	const maxRate = 1_000_000
	_, err := fmt.Sscanf(s, "%d:%d", &limit.PerSecond, &limit.Burst)
	isCanonical := fmt.Sprintf("%d:%d", limit.PerSecond, limit.Burst) == s
	isInRange := min(limit.PerSecond, limit.Burst) >= 1 && max(limit.PerSecond, limit.Burst) <= maxRate
	if err != nil || !isCanonical || !isInRange {
		return RateLimit{}, bus.E(bus.Invalid, "rate %q is not PER_SECOND:BURST, such as %s", s, DefaultRateLimit)
	}
	return limit, nil
}

// maxTrackedUsers limits the number of users that a connectLimiter tracks in memory.
const maxTrackedUsers = 16 << 10

// connectLimiter rate-limits connects per user. Without it a client that reconnects in a loop could starve all other users.
type connectLimiter struct {
	limit RateLimit

	mu         sync.Mutex
	refilledAt map[bus.UserKey]time.Time // when each user's burst is fully replenished
}

// allow counts one connect, and returns false if the user has exceeded the rate limit.
func (c *connectLimiter) allow(k bus.UserKey, now time.Time) bool {
	every := time.Second / time.Duration(c.limit.PerSecond)
	c.mu.Lock()
	defer c.mu.Unlock()
	free := c.refilledAt[k]
	if free.Before(now) {
		free = now
	}
	free = free.Add(every)
	if free.Sub(now) > time.Duration(c.limit.Burst)*every {
		return false
	}
	if len(c.refilledAt) >= maxTrackedUsers {
		maps.DeleteFunc(c.refilledAt, func(_ bus.UserKey, at time.Time) bool { return at.Before(now) })
	}
	if len(c.refilledAt) >= maxTrackedUsers { // only unregistered clients, which can generate any number of keys, reach this limit
		clear(c.refilledAt)
	}
	c.refilledAt[k] = free
	return true
}

// rateLimitKey returns whose rate a request uses up. Each login token and workload login has a rate of its own, so that a program
// which keeps trying a revoked token cannot delay its user's other programs.
func (r Request) rateLimitKey() bus.UserKey {
	id := r.tokenID + r.workload.ID
	if id == "" {
		return r.User
	}
	return sha256.Sum256([]byte(id))
}
