package health

import (
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/healthz"
)

// overviewTTL is how long /healthz reuses an overview. Anybody can request one, and building it compares all replicas.
const overviewTTL = 500 * time.Millisecond

// OverviewCache caches the overview of the cluster for /healthz and for error responses. It is safe for concurrent use.
type OverviewCache struct {
	mu          sync.Mutex
	overview    *healthz.Overview
	nodes       []bus.ClusterNode // from which overview was made
	reason      string            // see expireOnChange
	hasSuspects bool
	madeAt      time.Time
}

// Get returns the cached overview of the cluster. If that is older than overviewTTL, Get rebuilds it from loadCluster.
func (c *OverviewCache) Get(loadCluster func() bus.Cluster, now time.Time) *healthz.Overview {
	c.mu.Lock()
	defer c.mu.Unlock()
	if now.Sub(c.madeAt).Abs() >= overviewTTL {
		cluster := loadCluster()
		c.nodes = cluster.Nodes
		c.overview = healthz.OverviewOf(cluster, now)
		c.madeAt = now
	}
	return c.overview
}

// problemsOf returns the faults and warnings of a node, as of the last call to Get.
func (c *OverviewCache) problemsOf(node string) []bus.NodeFault {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, n := range c.nodes {
		if n.Node == node {
			return slices.Concat(n.Faults, n.Warnings)
		}
	}
	return nil
}

// expireOnChange drops the cached overview when this node's own health report changes, so that the two don't contradict
// each other. reason is the report's reason code, and hasSuspects says whether any local replicas may be missing
// messages.
func (c *OverviewCache) expireOnChange(reason string, hasSuspects bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if reason != c.reason || hasSuspects != c.hasSuspects {
		c.reason = reason
		c.hasSuspects = hasSuspects
		c.madeAt = time.Time{}
	}
}
