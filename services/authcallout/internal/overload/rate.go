package overload

import (
	"time"

	"unibus.internal/internal/health/pacing"
)

// The rate rises while test logins are fast and falls when they are slow, so that it settles before clients time out.
const (
	fastLogin = 250 * time.Millisecond
	slowLogin = 500 * time.Millisecond
)

// firstRate is the first guess at a node's capacity, in new connections per second. Two shared cores can handle it.
const firstRate = 200

// These times count samples, so that neither a pause nor a clock change shortens them.
const (
	// adjustAfter gives a new rate time to take effect.
	adjustAfter = 2
	// endWhenQuietAfter outlasts the pause that clients make between attempts.
	endWhenQuietAfter = 15
	// endAfter ends pacing even if connections keep arriving. Otherwise anyone could prolong it by using up the rate.
	endAfter = 180
)

// controller chooses the rate from a series of samples. It does no I/O.
//
// It searches for the node's capacity much as TCP does for a link's. The rate doubles until a test login is slow, and
// changes in smaller steps from then on. Whenever a test login is late, the rate drops to the minimum until the server
// has worked off its backlog.
type controller struct {
	maxRate int // 0: pacing is off, and the overload is only reported

	isActive      bool // the node is overloaded or recovering
	rate          int  // new connections per second to allow
	resumeRate    int  // the rate to allow once the server has worked off its backlog; 0 if there is no backlog
	hasFoundLimit bool // some rate has been too high

	samplesSinceChange, fastLogins, samplesSinceOverload int // fastLogins counts consecutive fast test logins

	// recentDemand is a ring buffer with one entry for each recent sample: the number of new connections minus the
	// quietLimit at that time. A negative sum means that clients are hardly using the allowed rate.
	recentDemand [endWhenQuietAfter]int
}

// observe updates the allowed rate of new connections with the next sample of the server's load. Pacing (limiting that
// rate) starts at an overload. The rate then falls or rises depending on how long the test logins take, and pacing
// stops when the storm of connections is over.
func (c *controller) observe(s sample) {
	if !c.isActive {
		if s.isOverloaded {
			*c = controller{maxRate: c.maxRate, isActive: true}
			c.waitForBacklog(firstRate)
		}
		return
	}

	c.samplesSinceChange++
	c.fastLogins = countUnlessReset(c.fastLogins, s.loginTime > fastLogin)
	c.samplesSinceOverload = countUnlessReset(c.samplesSinceOverload, s.isOverloaded)
	c.recentDemand[c.samplesSinceOverload%len(c.recentDemand)] = s.opened - c.quietLimit()

	if c.isQuiet() || c.samplesSinceOverload >= endAfter {
		*c = controller{maxRate: c.maxRate} // stop pacing
		return
	}
	c.adjustRate(s)
}

// adjustRate changes the rate according to the sample's test login. It only raises a rate that clients are using,
// because a fast login says nothing about a rate that hasn't been tried.
func (c *controller) adjustRate(s sample) {
	switch {
	case c.resumeRate != 0:
		if s.loginTime < slowLogin { // the backlog is nearly gone
			c.setRate(c.resumeRate)
			c.resumeRate = 0
		}
	case s.loginTime >= lateAfter:
		c.hasFoundLimit = true
		c.waitForBacklog(c.rate / 2)
	case !c.hasFoundLimit && s.loginTime <= fastLogin:
		// Double what has really arrived, because the firewall applies a new rate up to a second late.
		c.setRate(max(c.rate, 2*min(s.opened, c.rate)))
	case c.samplesSinceChange < adjustAfter: // give the last change time to take effect
	case s.loginTime >= slowLogin:
		c.hasFoundLimit = true
		c.setRate(c.rate * 4 / 5)
	case c.fastLogins >= adjustAfter && s.opened > c.rate/2:
		c.setRate(c.rate * 4 / 3)
	}
}

// waitForBacklog lowers the rate to the minimum, until the server has caught up and resumeRate takes effect. Clients
// that were let in now would time out in the queue, and only add to it.
func (c *controller) waitForBacklog(resumeRate int) {
	c.resumeRate = max(pacing.MinRate, resumeRate)
	c.setRate(pacing.MinRate)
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

// quietLimit returns the number of new connections per sample below which the current rate counts as unused.
func (c *controller) quietLimit() int { return max(c.rate/4, pacing.MinRate/2) }

func (c *controller) setRate(rate int) {
	c.rate = min(c.maxRate, max(pacing.MinRate, rate))
	c.samplesSinceChange = 0
}

// countUnlessReset returns count plus one, or 0 if shouldReset is true.
func countUnlessReset(count int, shouldReset bool) int {
	if shouldReset {
		return 0
	}
	return count + 1
}
