package overload

import (
	"math"
	"time"

	"unibus.internal/internal/health/pacing"
)

// A test login's time is the length of the server's queue. In each sample, the rate changes by these factors for every
// second by which the queue differs from targetLogin, and for every second by which it has grown. The second term acts
// before the queue is long, which keeps the rate from overshooting.
const (
	targetLogin = 400 * time.Millisecond
	lengthGain  = 0.4
	growthGain  = 0.8
)

// These times count samples, so that neither a pause nor a clock change shortens them.
const (
	// endWhenQuietAfter outlasts the pause that clients make between attempts.
	endWhenQuietAfter = 15 * samplesPerSecond
	// endAfter ends pacing even if connections keep arriving. Otherwise anyone could prolong it by using up the rate.
	endAfter = 180 * samplesPerSecond
)

// controller chooses the rate from a series of samples. It does no I/O.
//
// The storm itself measures the node: the time that the server takes to work off its backlog gives the first rate. From
// there the rate settles where the server is always busy, but no client times out.
type controller struct {
	maxRate int // 0: pacing is off, and the overload is only reported

	isActive   bool    // the node is overloaded or recovering
	hasBacklog bool    // clients that were let in now would time out in the queue, and only add to it
	rate       int     // new connections per second to allow
	idealRate  float64 // rate follows it in steps, because each change reloads the firewall rule

	lastLoginTime        time.Duration
	samplesSinceOverload int

	// recentDemand is a ring buffer with one entry for each recent sample: the new connections per second minus the
	// quietLimit at that time. A negative sum means that clients are hardly using the allowed rate.
	recentDemand [endWhenQuietAfter]int
}

// observe updates the allowed rate of new connections with the next sample of the server's load. Pacing (limiting that
// rate) starts at an overload. The rate then falls or rises depending on how long the test logins take, and pacing
// stops when the storm of connections is over.
func (c *controller) observe(s sample) {
	if !c.isActive && !s.isOverloaded {
		return
	}

	c.isActive = true
	c.samplesSinceOverload++
	if s.isOverloaded {
		c.samplesSinceOverload = 0
	}
	c.recentDemand[c.samplesSinceOverload%len(c.recentDemand)] = s.perSecond() - c.quietLimit()

	if c.isQuiet() || c.samplesSinceOverload >= endAfter {
		*c = controller{maxRate: c.maxRate} // stop pacing
		return
	}
	c.adjustRate(s)
	c.lastLoginTime = s.loginTime
}

// adjustRate changes the rate according to the sample's test login.
func (c *controller) adjustRate(s sample) {
	switch {
	case s.isOverloaded:
		c.hasBacklog = true
		c.setRate(pacing.MinRate)
	case !c.hasBacklog:
		room := (targetLogin - s.loginTime).Seconds()
		if s.perSecond() <= c.rate/2 { // a fast login says nothing about a rate that clients aren't using
			room = min(room, 0)
		}
		growth := (s.loginTime - c.lastLoginTime).Seconds()
		c.setRate(c.idealRate * math.Exp(lengthGain*room-growthGain*growth))
	case s.loginTime < slowLogin:
		// The server has been busy ever since the last fast login, which shows what it can do. Allow half, because a
		// login costs more if its client stays.
		c.hasBacklog = false
		c.setRate(float64(s.sinceFastLogin.perSecond()) / 2)
	}
}

// isQuiet reports whether clients have stopped using the allowed connection rate: there has been no overload for a
// while, and they use only a small part of it. It takes an average, because health checks and monitoring open
// connections in small bursts.
//
// Each sample is compared with the rate that applied to it. Otherwise the seconds spent at the minimum rate would look
// quiet as soon as the rate rises, and pacing would stop in the middle of a storm.
func (c *controller) isQuiet() bool {
	total := 0
	for _, n := range c.recentDemand {
		total += n
	}
	return c.samplesSinceOverload >= endWhenQuietAfter && total < 0
}

// quietLimit returns the number of new connections per second below which the current rate counts as unused.
func (c *controller) quietLimit() int { return max(c.rate/4, pacing.MinRate/2) }

// setRate sets the ideal rate, and applies it if it is a tenth away from the current one or has reached a limit.
func (c *controller) setRate(ideal float64) {
	c.idealRate = min(float64(c.maxRate), max(pacing.MinRate, ideal))
	rate := int(c.idealRate)
	if max(rate-c.rate, c.rate-rate) > c.rate/10 || rate == c.maxRate || rate == pacing.MinRate {
		c.rate = rate
	}
}
