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

// DefaultRateLimit is for a program that connects over and over. Replicas add to its burst: see connectLimiter.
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

const (
	// maxTrackedUsers limits the number of users that a connectLimiter tracks in memory.
	maxTrackedUsers = 16 << 10
	// loginsPerReplica is what each replica adds to the burst. It is more than one, because in an overload a client needs
	// several attempts.
	loginsPerReplica = 4
	// replicaMemory is how long replicas still count after they have lost their connections.
	replicaMemory = 10 * time.Minute
)

// connectLimiter rate-limits connects per user. Without it a client that reconnects in a loop could starve all other users.
//
// A loop has few connections at a time, and the replicas of a service have many. So the burst grows with the most connections
// that were recently open at once.
type connectLimiter struct {
	limit RateLimit

	mu         sync.Mutex
	refilledAt map[bus.UserKey]time.Time // when each user's burst is fully replenished
	replicas   map[bus.UserKey]replicaCount
	prunedAt   time.Time // when replicas last lost its outdated entries
}

func newConnectLimiter(limit RateLimit) *connectLimiter {
	return &connectLimiter{limit: limit, refilledAt: map[bus.UserKey]time.Time{}, replicas: map[bus.UserKey]replicaCount{}}
}

// replicaCount is the number of connections of one credential to application accounts, on all nodes.
type replicaCount struct {
	open, peak int
	peakAt     time.Time
}

func (r replicaCount) recentPeak(now time.Time) int {
	if now.Sub(r.peakAt) > replicaMemory {
		return r.open
	}
	return r.peak
}

// countReplicas notes that a connection has opened (+1) or closed (-1).
func (c *connectLimiter) countReplicas(k bus.UserKey, change int, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := c.replicas[k]
	if most := max(r.open, r.open+change); most >= r.recentPeak(now) {
		r.peak = most
		r.peakAt = now
	}
	r.open += change
	c.replicas[k] = r
	if now.Sub(c.prunedAt) > replicaMemory {
		c.prunedAt = now
		maps.DeleteFunc(c.replicas, func(_ bus.UserKey, r replicaCount) bool { return r.recentPeak(now) == 0 })
	}
}

// allow counts one connect, and returns false if the user has exceeded the rate limit.
func (c *connectLimiter) allow(k bus.UserKey, now time.Time) bool {
	every := time.Second / time.Duration(c.limit.PerSecond)
	c.mu.Lock()
	defer c.mu.Unlock()
	furtherReplicas := max(0, c.replicas[k].recentPeak(now)-1)
	burst := time.Duration(c.limit.Burst+loginsPerReplica*furtherReplicas) * every
	used := max(0, c.refilledAt[k].Sub(now))
	if used > burst { // the burst has shrunk, and the user must not wait for the difference
		c.refilledAt[k] = now.Add(burst)
	}
	if used+every > burst {
		return false
	}
	if len(c.refilledAt) >= maxTrackedUsers {
		maps.DeleteFunc(c.refilledAt, func(_ bus.UserKey, at time.Time) bool { return at.Before(now) })
		if len(c.refilledAt) > maxTrackedUsers/2 { // only unregistered clients, which can generate any number of keys, are so many
			clear(c.refilledAt)
		}
	}
	c.refilledAt[k] = now.Add(used + every)
	return true
}

func (c *connection) rateLimitKey() bus.UserKey {
	return Request{User: c.owner.key, tokenID: c.Login.Token, workload: c.Login.Workload}.rateLimitKey()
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
