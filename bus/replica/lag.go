package replica

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus/stream"
)

// laggingNodes returns the followers that have not applied all of the leader's log.
func laggingNodes(cluster *jetstream.ClusterInfo) (nodes []string) {
	for _, p := range cluster.Replicas {
		if !p.Current {
			nodes = append(nodes, p.Name)
		}
	}
	return nodes
}

// refreshLagging forgets the nodes that have caught up. From now on, a message that one of them lacks counts as lost.
func (r *replicaReader) refreshLagging(ctx context.Context) {
	if len(r.lagging) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, stream.APITimeout)
	defer cancel()
	s, err := stream.JetStream(r.nc).Stream(ctx, r.name)
	if err != nil { // the next pass asks again
		return
	}
	if c := s.CachedInfo().Cluster; c != nil && c.Leader != "" {
		still := laggingNodes(c)
		r.lagging = slices.DeleteFunc(r.lagging, func(node string) bool { return !slices.Contains(still, node) })
	}
}

// isExplainedByLag reports whether lag explains that only some replicas have the message seq: either the
// replicas that lack it have not received it yet, or the replicas that have it have not removed it yet. A gap
// before a replica's end is a loss, even if it lags.
func (r *replicaReader) isExplainedByLag(seq uint64, has, lacks []*replicaSource) bool {
	isCurrent := func(src *replicaSource) bool { return !slices.Contains(r.lagging, src.node) }
	hasLost := func(src *replicaSource) bool { return isCurrent(src) || src.head.Sequence > seq }
	return !slices.ContainsFunc(lacks, hasLost) || !slices.ContainsFunc(has, isCurrent)
}

func (r *replicaReader) markUnexplained(f finding) {
	if r.unexplained == nil {
		r.unexplained = map[finding]bool{}
	}
	r.unexplained[f] = true
}

// isPastRetention reports whether a message is older than the stream's maximum age, by the leader's clock. Each replica
// removes such messages by a timer of its own, which can be a whole retention period late.
func (r *replicaReader) isPastRetention(m stream.Message) bool {
	isKeptForever := strings.EqualFold(m.Header.Get(jetstream.MsgTTLHeader), "never")
	return r.maxAge > 0 && r.ageOf(m) > r.maxAge && !isKeptForever
}

// isPastTTL reports whether a message has outlived its TTL header, which is a duration or a number of seconds. Such messages
// can still be stored: a server that was killed brings back old ones and forgets that they expire.
func (r *replicaReader) isPastTTL(m stream.Message) bool {
	ttl := m.Header.Get(jetstream.MsgTTLHeader)
	if ttl == "" {
		return false
	}
	life, err := time.ParseDuration(ttl)
	if err != nil {
		life, err = time.ParseDuration(ttl + "s")
	}
	return err == nil && life > 0 && r.ageOf(m) > life
}

// ageOf returns the age of a message by the leader's clock.
func (r *replicaReader) ageOf(m stream.Message) time.Duration {
	return r.startedAt.Add(time.Since(r.askedAt)).Sub(m.At)
}
