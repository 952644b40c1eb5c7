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
	// placeSoon is the time after which a feed that is on another node by chance tries our own.
	placeSoon = time.Second
	// placeAgain is that time for a feed that has left our own node.
	placeAgain = 30 * time.Second
	// placeRepaired is that time if our own replica provably lacks a record.
	placeRepaired = 10 * time.Minute
	// placeTimeout limits one such attempt. The old feed works meanwhile.
	placeTimeout = 10 * time.Second
	// maxMisses is the number of attempts after which the last replica that may be complete
	// counts as unreadable.
	maxMisses = 3
)

// placement is what a View has learnt about the replicas since its last proven feed. Only follow
// uses it.
type placement struct {
	place    int            // whose replica to read: 0 is our own node (see also Config.Brief), 1 and 2 are the others
	lacking  []string       // nodes whose replica lacks a record
	outdated bool           // lacking has only nodes for which that is proven: see errOutdated
	misses   int            // failed attempts since a majority was found lacking
	local    *stream.Reader // a consumer on our own node for the next attempt; may be nil
}

// holes returns the number of replicas that lack a record, or stream.Replicas if no other one is
// left to try. One bad disk never gives that, however often its replica is read.
func (p *placement) holes(c *jetstream.ClusterInfo) int {
	if len(p.lacking) > stream.Replicas/2 && (len(p.untried(c)) == 0 || p.misses >= maxMisses) {
		return stream.Replicas
	}
	return min(len(p.lacking), stream.Replicas-1)
}

// untried returns the running nodes with a replica that may be complete, the leader first.
func (p *placement) untried(c *jetstream.ClusterInfo) (names []string) {
	if c == nil {
		return nil
	}
	names = append(names, c.Leader)
	for _, r := range c.Replicas {
		if !r.Offline {
			names = append(names, r.Name)
		}
	}
	return slices.DeleteFunc(names, func(n string) bool { return n == "" || slices.Contains(p.lacking, n) })
}

// node returns the node whose replica the next feed should read; "": any.
func (p *placement) node(c *jetstream.ClusterInfo, own string, brief bool) string {
	untried, others := p.untried(c), otherNodes(c, own)
	switch {
	case len(p.lacking) > 0 && len(untried) > 0 && p.holes(c) < stream.Replicas:
		return untried[p.place%len(untried)]
	case p.place > 0 && len(others) > 0:
		return others[(p.place-1)%len(others)]
	case brief || !hasReplica(c, own):
		return ""
	}
	return own
}

// ended notes the end of a feed that has read the replica of a node. live reports whether it had
// loaded the data, and proven whether it had also delivered a barrier of ours.
func (p *placement) ended(node, own string, live, proven bool, err error) {
	if proven {
		p.lacking, p.misses, p.outdated = nil, 0, false
	}
	if errors.Is(err, errOutdated) && !p.outdated { // mere suspicions must not add up to a loss
		p.lacking, p.misses, p.outdated = nil, 0, true
	}
	lacks := errors.Is(err, errOutdated) || errors.Is(err, errLost) && !p.outdated
	switch {
	case !live:
		p.place = (p.place + 1) % stream.Replicas
	case errors.Is(err, errWithheld) && node == own:
		p.place = 1
	default:
		p.place = 0
	}
	switch {
	case lacks && !slices.Contains(p.lacking, node):
		p.lacking = append(p.lacking, node)
	case len(p.lacking) > stream.Replicas/2:
		p.misses++
	}
}

// takeLocal returns the prepared consumer, which the caller must close, or nil.
func (p *placement) takeLocal() (r *stream.Reader) {
	r, p.local = p.local, nil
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
	start := stream.Newest(stream.Users)
	start.Heartbeat = feedHeartbeat
	return start
}

// openLocal returns a consumer on our own node, or nil when ctx ends. It begins after wait, and
// tries only while the present feed keeps the lease fresh.
func (v *View) openLocal(ctx context.Context, own string, wait time.Duration) *stream.Reader {
	for stream.Pause(ctx, wait) == nil {
		v.mu.RLock()
		_, held := v.leaseLocked()
		calm := v.live && held && v.cfg.Now().Sub(v.barriers.proven) < 2*renewEvery
		v.mu.RUnlock()
		if !calm {
			wait = placeSoon
			continue
		}
		try, cancel := context.WithTimeout(ctx, placeTimeout)
		r, err := stream.Open(try, v.cfg.Conn, followed, own, feedConsumer())
		cancel()
		if err == nil && r.Node == own {
			return r
		}
		if err == nil {
			r.Close()
		}
		wait = min(2*wait, placeAgain)
	}
	return nil
}
