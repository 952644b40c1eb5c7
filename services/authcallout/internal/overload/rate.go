package overload

import (
	"time"

	"unibus.internal/internal/pacing"
)

// The rate rises while test logins are fast and falls when they are slow, so that it settles before clients time out.
const (
	fastLogin = 250 * time.Millisecond
	slowLogin = 500 * time.Millisecond
)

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
type controller struct {
	maxRate int // 0: pacing is off, and the overload is only reported

	isActive bool
	rate     int

	sinceChange, fastLogins, sinceOverload int

	opened [endWhenQuietAfter]int // of the latest samples
}

func (c *controller) observe(s sample) {
	if !c.isActive {
		if s.isOverloaded {
			*c = controller{maxRate: c.maxRate, isActive: true}
			c.setRate(c.maxRate / 5) // the server first has to work off the abandoned logins
		}
		return
	}
	c.sinceChange++
	c.fastLogins = countSince(c.fastLogins, s.loginTime > fastLogin)
	c.sinceOverload = countSince(c.sinceOverload, s.isOverloaded)
	c.opened[c.sinceOverload%len(c.opened)] = s.opened
	switch {
	case c.isQuiet() || c.sinceOverload >= endAfter:
		*c = controller{maxRate: c.maxRate}
	case c.sinceChange < adjustAfter:
	case s.loginTime >= lateAfter:
		c.setRate(c.rate / 2)
	case s.loginTime >= slowLogin:
		c.setRate(c.rate * 4 / 5)
	case c.fastLogins >= adjustAfter:
		c.setRate(c.rate * 4 / 3)
	}
}

// isQuiet reports whether clients have stopped using the rate. It takes an average, because health checks and monitoring open
// connections in small bursts.
func (c *controller) isQuiet() bool {
	total := 0
	for _, n := range c.opened {
		total += n
	}
	return c.sinceOverload >= endWhenQuietAfter && total/len(c.opened) < max(c.rate/4, pacing.MinRate/2)
}

func (c *controller) setRate(rate int) {
	c.rate = min(c.maxRate, max(pacing.MinRate, rate))
	c.sinceChange = 0
}

func countSince(samples int, happened bool) int {
	if happened {
		return 0
	}
	return samples + 1
}
