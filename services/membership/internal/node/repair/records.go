package repair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
	"unibus.internal/services/membership/internal/node/reporting"
)

// countInterval is how often a node counts the records in its replica of the users bucket. It is long because each
// count needs a consumer, which all servers must persist.
const countInterval = time.Minute

// countRecords periodically counts the records in the local replica of the users bucket, until ctx is canceled. The
// nodes compare these counts to find a replica that has lost records.
//
// The server's own message count is unsuitable: it includes barriers (short-lived synchronization writes), and a server
// that was killed keeps old ones forever.
func (m *Manager) countRecords(ctx context.Context) {
	users := stream.Name(stream.Users)
	for {
		// Count once a minute. While the replicas differ, count every ten seconds, so that the warning clears soon
		// after the repair.
		m.mu.Lock()
		interval := countInterval
		if slices.ContainsFunc(m.differences, func(d replica.Difference) bool { return d.Stream == users }) {
			interval = reporting.StatsInterval
		}
		m.mu.Unlock()

		if tick.Pause(ctx, interval+rand.N(time.Second)) != nil { // jitter, to avoid coinciding with the barriers
			return
		}

		// A write during the count spoils it, so allow one more try. After any other failure, or a second one, wait for
		// the next interval.
		state, err := m.countLocalRecords(ctx, stream.Users)
		if errors.Is(err, errStreamChanged) {
			state, err = m.countLocalRecords(ctx, stream.Users)
		}
		if err != nil {
			continue
		}

		m.mu.Lock()

		// Keep the newest few counts, because the comparison reports only a difference that shows in several in a row.
		// Build a new slice, because another goroutine may still be reading the old one.
		counts := append(slices.Clone(m.recordCounts), replica.Report{replica.UserRecords: state})
		m.recordCounts = counts[max(0, len(counts)-replica.ReportsPerNode):]
		m.mu.Unlock()
	}
}

// recountGracePeriod is how long a difference between the replicas of a KV bucket goes unreported, so that all nodes can
// count again without barriers. It allows for two failed counts.
const recountGracePeriod = 3 * reporting.StatsInterval

// mayComeFromBarriersLocked reports whether the difference d could be caused by barriers (short-lived synchronization
// writes) that a killed server has kept. They can't explain lag or a missing replica, and only KV buckets have them. The
// users bucket is always compared without them. The caller holds mu.
func (m *Manager) mayComeFromBarriersLocked(d replica.Difference) bool {
	if d.Lags || indicatesDamage(d) {
		return false
	}
	if d.Node == "" {
		return true
	}
	_, hasReplica := m.stats[d.Node].Replicas[d.Stream]
	return hasReplica
}

// trackBucketDifferencesLocked records since when each of the differences that may come from barriers has existed, and
// forgets those that have ended. The caller holds mu.
func (m *Manager) trackBucketDifferencesLocked(differences []replica.Difference) {
	since := map[string]time.Time{}
	for _, d := range differences {
		if m.mayComeFromBarriersLocked(d) {
			since[d.Stream] = cmp.Or(m.bucketDiffersSince[d.Stream], m.cfg.Now())
		}
	}
	m.bucketDiffersSince = since
}

// awaitsRecountLocked reports whether d should go unreported for now, because leftover barriers could explain it and
// recountGracePeriod hasn't passed. The caller holds mu.
func (m *Manager) awaitsRecountLocked(d replica.Difference) bool {
	since, isTracked := m.bucketDiffersSince[d.Stream]
	return m.mayComeFromBarriersLocked(d) && (!isTracked || m.cfg.Now().Sub(since) < recountGracePeriod)
}

// recordCount holds the server's counts for a bucket (raw), and the counts derived from them without barriers
// (withoutBarriers).
type recordCount struct{ raw, withoutBarriers sys.ReplicaState }

// ExcludeBarriers removes barriers from the message counts of KV buckets in replicas. Barriers are short-lived
// synchronization writes, which a backup makes to these buckets too. A server that was killed keeps them forever, which
// makes healthy replicas look different.
//
// Only buckets whose replicas have differed are corrected. It is not safe for concurrent use.
func (m *Manager) ExcludeBarriers(ctx context.Context, replicas replica.Report) {
	cache := m.bucketCounts
	m.mu.Lock()
	for name := range m.bucketDiffersSince {
		if _, isKnown := cache[name]; !isKnown {
			cache[name] = recordCount{}
		}
	}
	m.mu.Unlock()

	for name, cached := range cache {
		fromServer, exists := replicas[name]

		// Leave the counts alone if the replica's messages expire by age, or if the replica isn't current.
		if !exists || fromServer.Expires || fromServer.IsBehind {
			continue
		}

		// Counting is expensive, so repeat it only if the bucket has changed.
		if fromServer != cached.raw {
			records, err := m.countLocalRecords(ctx, strings.TrimPrefix(name, "KV_"))
			if err != nil {
				continue
			}
			cached = recordCount{fromServer, records}
			cache[name] = cached
		}
		replicas[name] = cached.withoutBarriers
	}
}

var errStreamChanged = errors.New("the stream has changed during the count")

// countLocalRecords returns the counts of the local replica of a KV bucket, leaving out barriers (short-lived
// synchronization writes). It returns errStreamChanged if the bucket changed meanwhile, or the barriers were counted on
// another node.
func (m *Manager) countLocalRecords(ctx context.Context, bucket string) (sys.ReplicaState, error) {
	ctx, cancel := context.WithTimeout(ctx, reporting.CheckTimeout)
	defer cancel()

	before, err := m.bucketState(ctx, bucket)
	if err != nil {
		return before, err
	}

	// A consumer that is filtered to the barriers reports their number as pending.
	barriers, err := stream.Open(ctx, m.cfg.Conn, stream.Name(bucket), m.cfg.Node, nats.ConsumerConfig{
		DeliverPolicy: nats.DeliverAllPolicy, FilterSubject: stream.Subject(bucket, stream.BarrierPrefix+">"),
		HeadersOnly: true,
	})
	if err != nil {
		return before, err
	}

	after, err := m.bucketState(ctx, bucket)
	barriers.Close()
	if err != nil {
		return before, err
	}

	// The count is usable only if the bucket didn't change, and the consumer ran on this node's replica.
	if after != before || barriers.Node != m.cfg.Node || barriers.Pending > after.Messages {
		return before, errStreamChanged
	}

	// Report the records as if they had no gaps, so that replicas with different barriers compare as equal.
	records := after.Messages - barriers.Pending
	return sys.ReplicaState{Messages: records, FirstSeq: after.LastSeq + 1 - records, LastSeq: after.LastSeq}, nil
}

// bucketState returns the local server's message counts for the named KV bucket.
func (m *Manager) bucketState(ctx context.Context, bucket string) (sys.ReplicaState, error) {
	streams, err := m.cfg.Monitor.Streams(ctx, reporting.ControlAccount)
	for _, s := range streams {
		if s.Name == stream.Name(bucket) {
			return s.Counts(), nil
		}
	}

	return sys.ReplicaState{}, errors.Join(err, fmt.Errorf("the server has no bucket %s", bucket))
}
