package lease

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
)

// This file decides from which node's replica a View reads.
//
// A consumer on the View's own node resumes as soon as the stream has a leader again. A consumer on another node may
// have died with the old leader, and the rest of the lease is then too short to notice that and reload. So a service
// reads from another node only after a fault.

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
	replicaIndex     int            // whose replica to read: 0 is our own node (see also Config.Brief), 1 and 2 are the others
	incompleteNodes  []string       // nodes whose replica lacks a record
	hasConfirmedLoss bool           // incompleteNodes lists only confirmed losses: see errConfirmedLoss
	failedAttempts   int            // failed attempts since a majority of the replicas was found to be incomplete
	localReader      *stream.Reader // a consumer on our own node for the next attempt; may be nil
}

// countIncomplete returns the number of replicas found to be missing a record. It returns stream.Replicas only if no replica
// is left to try. A single bad disk never gives that result, however often its replica is read.
func (p *replicaPicker) countIncomplete(c *jetstream.ClusterInfo) int {
	if len(p.incompleteNodes) > stream.Replicas/2 && (len(p.candidateNodes(c)) == 0 || p.failedAttempts >= maxFailedAttempts) {
		return stream.Replicas
	}
	return min(len(p.incompleteNodes), stream.Replicas-1)
}

// candidateNodes returns the online nodes whose replica of the stream hasn't been found to be missing records, the
// leader first.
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
	return slices.DeleteFunc(names, func(n string) bool { return n == "" || slices.Contains(p.incompleteNodes, n) }) // the leader's name is "" during an election
}

// chooseNode returns the node whose replica of the users stream the View should read next, or "" if any node will do.
// It prefers localNode, but avoids replicas that have just failed or are known to lack records.
//
// p.replicaIndex cycles through the attempts: 0 normally, then 1 and 2 after failures.
func (p *replicaPicker) chooseNode(cluster *jetstream.ClusterInfo, localNode string, isShortLived bool) string {
	maybeComplete := p.candidateNodes(cluster) // online nodes that aren't in p.incompleteNodes
	peers := otherNodes(cluster, localNode)    // all nodes with a replica, other than localNode

	switch {
	// Some replica lacks records, so cycle through those that may be complete. countIncomplete returns stream.Replicas
	// once the picker has given up on finding one.
	case len(p.incompleteNodes) > 0 && len(maybeComplete) > 0 && p.countIncomplete(cluster) < stream.Replicas:
		return maybeComplete[p.replicaIndex%len(maybeComplete)]
	// The last attempt failed. Index 0 stands for localNode, so 1 is the first peer and 2 the second.
	case p.replicaIndex > 0 && len(peers) > 0:
		return peers[(p.replicaIndex-1)%len(peers)]
	// Getting a consumer on a particular node can take several tries. That isn't worth it for a short-lived process,
	// and impossible if localNode has no replica.
	case isShortLived || !hasReplica(cluster, localNode):
		return ""
	}
	return localNode
}

// recordFeedEnd tells p, which picks the replica that the View reads next, that a consumer of node's replica has
// stopped with err. hadLoaded is true if the consumer had loaded all records. deliveredBarrier is true if it had also
// delivered a barrier, a write with which this View confirms that it is current.
//
// p tracks which replicas lack records. Such a loss is either certain (errConfirmedLoss) or only suspected (a plain
// errRecordsLost), since a replica that merely lags can look the same.
func (p *replicaPicker) recordFeedEnd(node, localNode string, hadLoaded, deliveredBarrier bool, err error) {
	if deliveredBarrier { // the replica worked, so forget earlier failures
		p.incompleteNodes = nil
		p.failedAttempts = 0
		p.hasConfirmedLoss = false
	}

	// Suspicions must not add up with a certain loss to make all replicas look incomplete. So at the first certain
	// loss, start the list over, and from then on ignore suspicions.
	if errors.Is(err, errConfirmedLoss) && !p.hasConfirmedLoss {
		p.incompleteNodes = nil
		p.failedAttempts = 0
		p.hasConfirmedLoss = true
	}
	isIncomplete := errors.Is(err, errConfirmedLoss) || (errors.Is(err, errRecordsLost) && !p.hasConfirmedLoss)

	// Choose the replica to try next. Index 0 is the local one, and 1 and 2 are the peers.
	switch {
	case !hadLoaded: // loading failed, so move on to the next
		p.replicaIndex = (p.replicaIndex + 1) % stream.Replicas
	case errors.Is(err, errFeedStalled) && node == localNode: // the local replica stalled, so try a peer
		p.replicaIndex = 1
	default: // go back to the local replica
		p.replicaIndex = 0
	}

	// Add an incomplete replica to the list. Once most replicas are listed, count every other failure, so that the
	// picker eventually gives up on the remaining replica too.
	switch {
	case isIncomplete && !slices.Contains(p.incompleteNodes, node):
		p.incompleteNodes = append(p.incompleteNodes, node)
	case len(p.incompleteNodes) > stream.Replicas/2:
		p.failedAttempts++
	}
}

// localSwitchDelay returns how soon a feed on another node should try to move to localNode. That depends on why it
// isn't local. preferredNode is the node that was chosen for it.
func (p *replicaPicker) localSwitchDelay(preferredNode, localNode string) time.Duration {
	switch {
	case preferredNode == localNode: // it landed on another node by chance, so try soon
		return localFeedDelay
	case p.hasConfirmedLoss: // a replica has lost a record, so allow time for a repair
		return localFeedRepairDelay
	}
	return localFeedRetryDelay // an earlier attempt failed
}

// takeLocalReader removes and returns the consumer that was opened in advance on the local node, or nil. The caller must close
// it.
func (p *replicaPicker) takeLocalReader() (r *stream.Reader) {
	r = p.localReader
	p.localReader = nil
	return r
}

// otherNodes returns the nodes, except localNode, that have a current replica of the stream. The leader comes first.
func otherNodes(cluster *jetstream.ClusterInfo, localNode string) (names []string) {
	if cluster == nil {
		return nil
	}

	if cluster.Leader != localNode {
		names = append(names, cluster.Leader)
	}
	for _, r := range cluster.Replicas {
		if r.Current && !r.Offline && r.Name != localNode {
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

// openLocal opens a consumer of the users stream on the local node, so that a View that is reading another node's
// replica can switch back. It starts after wait, and retries with backoff until it succeeds. It returns nil if ctx is
// canceled first.
func (v *View) openLocal(ctx context.Context, localNode string, wait time.Duration) *stream.Reader {
	for tick.Pause(ctx, wait) == nil {
		// Try only while the current consumer works and the lease was renewed recently.
		v.mu.RLock()
		_, held := v.leaseLocked()
		isHealthy := v.isFeedLive && held && v.cfg.Now().Sub(v.barriers.confirmedAt) < 2*renewInterval
		v.mu.RUnlock()
		if !isHealthy {
			wait = localFeedDelay
			continue
		}

		attemptCtx, cancel := context.WithTimeout(ctx, localFeedTimeout)
		r, err := stream.Open(attemptCtx, v.cfg.Conn, usersStream, localNode, feedConsumer())
		cancel()
		if err == nil && r.Node == localNode {
			return r
		}
		if err == nil {
			r.Close() // the server placed the consumer on another node
		}
		wait = min(2*wait, localFeedRetryDelay)
	}
	return nil
}
