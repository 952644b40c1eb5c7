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
	// localFeedDelay is the delay before a feed that landed on another node by chance tries the local node.
	localFeedDelay = time.Second
	// localFeedRetryDelay is the delay before a feed that has left the local node tries it again.
	localFeedRetryDelay = 30 * time.Second
	// localFeedRepairDelay is the delay before trying the local node again if its replica provably lacks a record.
	localFeedRepairDelay = 10 * time.Minute
	// localFeedTimeout limits one attempt to open a consumer on the local node. The old feed keeps running meanwhile.
	localFeedTimeout = 10 * time.Second
	// maxFailedAttempts is the number of attempts after which the last replica that may be complete
	// counts as unreadable.
	maxFailedAttempts = 3
)

// replicaPicker tracks which replica the next feed should read, from what failed since the last healthy
// feed. Only followStream uses it.
type replicaPicker struct {
	replicaIndex   int            // whose replica to read: 0 is our own node (see also Config.Brief), 1 and 2 are the others
	incomplete     []string       // nodes whose replica lacks a record
	outdated       bool           // incomplete lists only proven losses: see errReplicaOutdated
	failedAttempts int            // failed attempts since a majority was found lacking
	localReader    *stream.Reader // a consumer on our own node for the next attempt; may be nil
}

// countIncomplete returns the number of replicas that lack a record, or stream.Replicas if none is left to try. A single bad disk
// never yields stream.Replicas, however often its replica is read.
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

// chooseNode returns the node whose replica the next feed should read; "": any.
func (p *replicaPicker) chooseNode(c *jetstream.ClusterInfo, own string, brief bool) string {
	untried, others := p.candidateNodes(c), otherNodes(c, own)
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

// recordFeedEnd notes the end of a feed that has read the replica of a node. live reports whether it had
// loaded the data, and proven whether it had also delivered a barrier of ours.
func (p *replicaPicker) recordFeedEnd(node, own string, live, proven bool, err error) {
	if proven {
		p.incomplete, p.failedAttempts, p.outdated = nil, 0, false
	}
	if errors.Is(err, errReplicaOutdated) && !p.outdated { // mere suspicions must not add up to a loss
		p.incomplete, p.failedAttempts, p.outdated = nil, 0, true
	}
	lacks := errors.Is(err, errReplicaOutdated) || errors.Is(err, errRecordsLost) && !p.outdated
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

// takeLocalReader returns the prepared consumer, which the caller must close, or nil.
func (p *replicaPicker) takeLocalReader() (r *stream.Reader) {
	r, p.localReader = p.localReader, nil
	return r
}

// otherNodes returns the other nodes than our own with a replica of the stream, the
// leader first.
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

// feedConsumer returns the configuration of a feed's consumer.
func feedConsumer() nats.ConsumerConfig {
	start := stream.LastPerKey(stream.Users)
	start.Heartbeat = feedHeartbeat
	return start
}

// openLocal returns a consumer on our own node, or nil when ctx ends. It begins after wait, and
// tries only while the present feed keeps the lease fresh.
func (v *View) openLocal(ctx context.Context, own string, wait time.Duration) *stream.Reader {
	for stream.Pause(ctx, wait) == nil {
		v.mu.RLock()
		_, held := v.leaseLocked()
		calm := v.live && held && v.cfg.Now().Sub(v.barriers.provenAt) < 2*renewInterval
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
