package cluster

import "time"

// Patience is how long a test waits for something that an idle host does immediately. It is shorter than the 30 s after
// which a periodic sweep, key refresh or redelivery would hide a bug.
const Patience = 25 * time.Second

// Patient returns how long to wait for something that takes at most d on an idle host.
func Patient(d time.Duration) time.Duration { return max(d, Patience) }

const (
	// healthPatience is how long nodes may take to become healthy on a slow host, where elections fail and repeat.
	healthPatience = 2 * time.Minute
	// probeTimeout limits one request to a running process. pausedProbeTimeout limits a request that
	// a paused process may never answer.
	probeTimeout       = 10 * time.Second
	pausedProbeTimeout = 2 * time.Second
)

// probeTimeoutOf returns the timeout for one request to any of the given nodes. It is short if one of them has a paused
// process, which may never answer.
func (l *Layout) probeTimeoutOf(nodes ...int) time.Duration {
	for _, i := range nodes {
		if l.isPaused != nil && l.isPaused(i) {
			return pausedProbeTimeout
		}
	}
	return probeTimeout
}

// hasPausedService reports whether a service of node i is paused. The node's other services may be
// waiting for the paused one.
func (c *Cluster) hasPausedService(i int) bool {
	for _, s := range c.services {
		if proc := c.proc(i, s); proc != nil && proc.Stopped() {
			return true
		}
	}
	return false
}
