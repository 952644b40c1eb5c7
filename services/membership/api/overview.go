package api

import (
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/healthz"
)

// overviewTTL is how long /healthz repeats an overview. Anybody can request it, and a new one compares all replicas.
const overviewTTL = 500 * time.Millisecond

// overviewCache has the overview of the cluster for /healthz and for errors. It is safe for concurrent use.
type overviewCache struct {
	mu        sync.Mutex
	overview  *healthz.Overview
	nodes     []bus.ClusterNode // from which overview was made
	reason    string            // see expireOnChange
	hasDoubts bool
	madeAt    time.Time
}

func (c *overviewCache) get(report func() bus.Cluster, now time.Time) *healthz.Overview {
	c.mu.Lock()
	defer c.mu.Unlock()
	if now.Sub(c.madeAt).Abs() >= overviewTTL {
		cluster := report()
		c.nodes = cluster.Nodes
		c.overview = healthz.OverviewOf(cluster, now)
		c.madeAt = now
	}
	return c.overview
}

// own returns the faults and warnings of a node, as of the last call of get.
func (c *overviewCache) own(node string) []bus.NodeFault {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, n := range c.nodes {
		if n.Node == node {
			return slices.Concat(n.Faults, n.Warnings)
		}
	}
	return nil
}

// expireOnChange drops the overview when the node's own report has a new reason, or when its doubts about replicas begin or end, so
// that the two do not contradict each other.
func (c *overviewCache) expireOnChange(reason string, hasDoubts bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if reason != c.reason || hasDoubts != c.hasDoubts {
		c.reason = reason
		c.hasDoubts = hasDoubts
		c.madeAt = time.Time{}
	}
}

// knownCluster returns the nodes and the limits. Unlike getCluster, it causes no new measurement.
func (a *api) knownCluster() bus.Cluster {
	out := a.cluster()
	out.Limits = a.forecaster.lastLimits()
	return out
}
