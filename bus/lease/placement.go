package lease

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus/stream"
)

// This file decides from which node's replica a View reads.
//
// A feed on the View's own node goes on the moment that the stream has a leader again. One on
// another node may have died with the old leader, and the rest of the lease is then too short
// to notice that and to reload. So a service leaves its own node only for a fault.

const (
	// localFeedDelay is how long a View waits before moving its consumer to the local node, if the consumer was placed on
	// another node by chance.
	localFeedDelay = time.Second
	// localFeedRetryDelay is how long a View waits before moving its consumer back to the local node after a fault there.
	localFeedRetryDelay = 30 * time.Second
	// localFeedRepairDelay is how long a View waits before moving its consumer back to a local replica that is known to lack a
	// record.
	localFeedRepairDelay = 10 * time.Minute
	// localFeedTimeout limits one attempt to open a consumer on the local node. The old feed keeps running meanwhile.
	localFeedTimeout = 10 * time.Second
	// maxFailedAttempts is the number of failed loads after which a View gives up on the last replica that might still have
	// all records.
	maxFailedAttempts = 3
)

// replicaPicker chooses the stream replica that a View reads next, based on the failures since its last healthy consumer. Only
// followStream uses it.
type replicaPicker struct {
	replicaIndex   int            // whose replica to read: 0 is our own node (see also Config.Brief), 1 and 2 are the others
	incomplete     []string       // nodes whose replica lacks a record
	outdated       bool           // incomplete lists only proven losses: see errReplicaOutdated
	failedAttempts int            // failed attempts since a majority was found lacking
	localReader    *stream.Reader // a consumer on our own node for the next attempt; may be nil
}

// countIncomplete returns the number of replicas found to be missing a record. It returns stream.Replicas only if no replica
// is left to try. A single bad disk never gives that result, however often its replica is read.
func (p *replicaPicker) countIncomplete(c *jetstream.ClusterInfo) int {
	if len(p.incomplete) > stream.Replicas/2 && (len(p.candidateNodes(c)) == 0 || p.failedAttempts >= maxFailedAttempts) {
		return stream.Replicas
	}
	return min(len(p.incomplete), stream.Replicas-1)
}

// candidateNodes returns the running nodes with a replica that may be complete, the leader first.
func (p *replicaPicker) candidateNodes(c *jetstream.ClusterInfo) (names []string) {
	if c == nil {
		return nil
	}
	names = append(names, c.Leader)
	for _, r := range c.Replicas {
		if !r.Offline {
			names = append(names, r.Name)
		}
	}
	return slices.DeleteFunc(names, func(n string) bool { return n == "" || slices.Contains(p.incomplete, n) })
}

// chooseNode returns the node whose replica the View should read next, or "" if any node will do.
func (p *replicaPicker) chooseNode(c *jetstream.ClusterInfo, own string, brief bool) string {
	untried := p.candidateNodes(c)
	others := otherNodes(c, own)
	switch {
	case len(p.incomplete) > 0 && len(untried) > 0 && p.countIncomplete(c) < stream.Replicas:
		return untried[p.replicaIndex%len(untried)]
	case p.replicaIndex > 0 && len(others) > 0:
		return others[(p.replicaIndex-1)%len(others)]
	case brief || !hasReplica(c, own):
		return ""
	}
	return own
}

// recordFeedEnd updates p after a consumer of node's replica has ended with err. own is the local node. live says whether the
// consumer had loaded all records, and proven whether it had also delivered one of this View's barriers.
func (p *replicaPicker) recordFeedEnd(node, own string, live, proven bool, err error) {
	if proven {
		p.incomplete = nil
		p.failedAttempts = 0
		p.outdated = false
	}
	if errors.Is(err, errReplicaOutdated) && !p.outdated { // mere suspicions must not add up to a loss
		p.incomplete = nil
		p.failedAttempts = 0
		p.outdated = true
	}
	lacks := errors.Is(err, errReplicaOutdated) || (errors.Is(err, errRecordsLost) && !p.outdated)
	switch {
	case !live:
		p.replicaIndex = (p.replicaIndex + 1) % stream.Replicas
	case errors.Is(err, errFeedStalled) && node == own:
		p.replicaIndex = 1
	default:
		p.replicaIndex = 0
	}
	switch {
	case lacks && !slices.Contains(p.incomplete, node):
		p.incomplete = append(p.incomplete, node)
	case len(p.incomplete) > stream.Replicas/2:
		p.failedAttempts++
	}
}

// takeLocalReader removes and returns the consumer that was opened in advance on the local node, or nil. The caller must close
// it.
func (p *replicaPicker) takeLocalReader() (r *stream.Reader) {
	r = p.localReader
	p.localReader = nil
	return r
}

// otherNodes returns the nodes, except own, that have a current replica of the stream. The leader comes first.
func otherNodes(c *jetstream.ClusterInfo, own string) (names []string) {
	if c == nil {
		return nil
	}
	if c.Leader != own {
		names = append(names, c.Leader)
	}
	for _, r := range c.Replicas {
		if r.Current && !r.Offline && r.Name != own {
			names = append(names, r.Name)
		}
	}
	return names
}

// hasReplica reports whether a node has a replica of the stream. In a cluster of more than
// three, some have none.
func hasReplica(c *jetstream.ClusterInfo, node string) bool {
	return c == nil || c.Leader == "" || c.Leader == node ||
		slices.ContainsFunc(c.Replicas, func(r *jetstream.PeerInfo) bool { return r.Name == node })
}

// feedConsumer returns the configuration of the consumer through which a View reads the users stream.
func feedConsumer() nats.ConsumerConfig {
	start := stream.LastPerKey(stream.Users)
	start.Heartbeat = feedHeartbeat
	return start
}

// openLocal opens a consumer on the local node own, retrying until it succeeds. It returns nil if ctx is done first. It starts
// after wait, and tries only while the current consumer works and the lease was renewed recently.
func (v *View) openLocal(ctx context.Context, own string, wait time.Duration) *stream.Reader {
	for stream.Pause(ctx, wait) == nil {
		v.mu.RLock()
		_, held := v.leaseLocked()
		calm := v.live && held && v.cfg.Now().Sub(v.barriers.confirmedAt) < 2*renewInterval
		v.mu.RUnlock()
		if !calm {
			wait = localFeedDelay
			continue
		}
		try, cancel := context.WithTimeout(ctx, localFeedTimeout)
		r, err := stream.Open(try, v.cfg.Conn, usersStream, own, feedConsumer())
		cancel()
		if err == nil && r.Node == own {
			return r
		}
		if err == nil {
			r.Close()
		}
		wait = min(2*wait, localFeedRetryDelay)
	}
	return nil
}
