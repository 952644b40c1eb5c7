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

// DefaultRateLimit is meant to slow down an application that connects over and over. An application with many instances
// gets a larger burst: see connectLimiter.
const DefaultRateLimit = "20:400"

// ParseRateLimit parses a limit such as "20:400", which means 20 connects a second, and a burst of 400.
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
	// burstPerInstance is what each further instance of an application adds to the burst. It is more than one, because
	// in an overload a client needs several attempts.
	burstPerInstance = 4
	// peakRetention is how long an application's instances still count after they have lost their connections.
	peakRetention = 10 * time.Minute
)

// connectLimiter rate-limits connects per user. Without it a client that reconnects in a loop could starve all other
// users.
//
// A loop has few connections at a time, whereas an application with many instances has many. So the burst grows with
// the most connections that were recently open at once.
type connectLimiter struct {
	limit RateLimit

	mu         sync.Mutex
	refilledAt map[bus.UserKey]time.Time // when each user's burst is fully replenished
	connCounts map[bus.UserKey]appConnCount
	prunedAt   time.Time // when outdated entries were last removed from connCounts
}

func newConnectLimiter(limit RateLimit) *connectLimiter {
	return &connectLimiter{limit: limit, refilledAt: map[bus.UserKey]time.Time{}, connCounts: map[bus.UserKey]appConnCount{}}
}

// appConnCount is the number of connections of one credential to application accounts, on all nodes.
type appConnCount struct {
	open, peak int
	peakAt     time.Time
}

// recentPeak returns the most connections that were open at once within peakRetention, or else the current number.
func (c appConnCount) recentPeak(now time.Time) int {
	if now.Sub(c.peakAt) > peakRetention {
		return c.open
	}
	return c.peak
}

// updateConnCount records that a connection with this rate limit key has opened (delta is +1) or closed (-1), and
// updates the recent peak.
func (c *connectLimiter) updateConnCount(key bus.UserKey, delta int, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()

	count := c.connCounts[key]
	openBefore := count.open
	openAfter := count.open + delta

	// A close counts too, with the number from before it. So if 50 connections have been open for a day and then drop,
	// the peak of 50 is remembered from that moment, which is when their clients need to reconnect.
	if mostOpen := max(openBefore, openAfter); mostOpen >= count.recentPeak(now) {
		count.peak = mostOpen
		count.peakAt = now
	}
	count.open = openAfter
	c.connCounts[key] = count

	// Now and then, forget the keys without recent connections.
	if now.Sub(c.prunedAt) > peakRetention {
		c.prunedAt = now
		maps.DeleteFunc(c.connCounts, func(_ bus.UserKey, other appConnCount) bool { return other.recentPeak(now) == 0 })
	}
}

// allow counts one connect, and returns false if the user or credential with this key has exceeded the rate limit.
func (c *connectLimiter) allow(key bus.UserKey, now time.Time) bool {
	costPerConnect := time.Second / time.Duration(c.limit.PerSecond)
	c.mu.Lock()
	defer c.mu.Unlock()

	// Each connect adds costPerConnect to the key's debt, which then shrinks in real time and reaches zero at
	// refilledAt. For example, at 20 connects a second with a burst of 400, a connect costs 50 ms and maxDebt is 20 s.
	// The burst grows with the number of connections that the key recently had open, because each may be another
	// instance of the application.
	extraInstances := max(0, c.connCounts[key].recentPeak(now)-1)
	maxDebt := time.Duration(c.limit.Burst+burstPerInstance*extraInstances) * costPerConnect
	debt := max(0, c.refilledAt[key].Sub(now))

	// If maxDebt has shrunk below the debt, forgive the excess, so that the user needn't wait for it. This connect is
	// still denied.
	if debt > maxDebt {
		c.refilledAt[key] = now.Add(maxDebt)
	}
	if debt+costPerConnect > maxDebt {
		return false
	}

	// Limit the memory, by forgetting the keys whose buckets are full again.
	if len(c.refilledAt) >= maxTrackedUsers {
		maps.DeleteFunc(c.refilledAt, func(_ bus.UserKey, refilledAt time.Time) bool { return refilledAt.Before(now) })
		if len(c.refilledAt) > maxTrackedUsers/2 { // so many active keys can only come from unregistered clients, which can generate any number
			clear(c.refilledAt)
		}
	}

	c.refilledAt[key] = now.Add(debt + costPerConnect)
	return true
}

func (c *connection) rateLimitKey() bus.UserKey {
	return Request{User: c.owner.key, tokenID: c.Login.Token, workload: c.Login.Workload}.rateLimitKey()
}

// rateLimitKey returns the key whose rate limit a request counts against. Each login token and workload login has its
// own limit, so that an application which keeps trying a revoked token cannot delay its user's other applications.
func (r Request) rateLimitKey() bus.UserKey {
	id := r.tokenID + r.workload.ID
	if id == "" {
		return r.User
	}
	return sha256.Sum256([]byte(id))
}
