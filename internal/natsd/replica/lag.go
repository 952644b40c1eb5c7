package replica

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/internal/natsd/stream"
)

// laggingNodes returns the followers that haven't applied all of the leader's log.
func laggingNodes(cluster *jetstream.ClusterInfo) (nodes []string) {
	for _, p := range cluster.Replicas {
		if !p.Current {
			nodes = append(nodes, p.Name)
		}
	}
	return nodes
}

// refreshLagging asks the leader which nodes have caught up, and removes them from r.lagging. From then on, a message
// that one of them is missing counts as lost.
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

	if cluster := s.CachedInfo().Cluster; cluster != nil && cluster.Leader != "" {
		stillLagging := laggingNodes(cluster)
		r.lagging = slices.DeleteFunc(r.lagging, func(node string) bool { return !slices.Contains(stillLagging, node) })
	}
}

// isExplainedByLag reports whether lag explains why only some replicas have message seq. Either the replicas without it
// haven't received it yet, or those with it haven't removed it yet. A replica that already has a later message has lost
// this one, even if it lags.
func (r *replicaReader) isExplainedByLag(seq uint64, withMessage, withoutMessage []*replicaSource) bool {
	isCurrent := func(src *replicaSource) bool { return !slices.Contains(r.lagging, src.node) }
	hasLost := func(src *replicaSource) bool { return isCurrent(src) || src.head.Sequence > seq }
	return !slices.ContainsFunc(withoutMessage, hasLost) || !slices.ContainsFunc(withMessage, isCurrent)
}

func (r *replicaReader) markUnexplained(f finding) {
	if r.notDueToLag == nil {
		r.notDueToLag = map[finding]bool{}
	}
	r.notDueToLag[f] = true
}

// isPastRetention reports whether a message is older than the stream's maximum age, by the leader's clock. Each replica
// removes such messages on its own timer, which can be a whole retention period late.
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

	lifetime, err := time.ParseDuration(ttl)
	if err != nil {
		lifetime, err = time.ParseDuration(ttl + "s")
	}
	return err == nil && lifetime > 0 && r.ageOf(m) > lifetime
}

// ageOf returns the age of a message by the leader's clock.
func (r *replicaReader) ageOf(m stream.Message) time.Duration {
	return r.startedAt.Add(time.Since(r.localStartedAt)).Sub(m.At)
}
