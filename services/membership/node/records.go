package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus/replica"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
)

// countInterval is how often a node counts the records in its replica of the users bucket. It is long because each
// count needs a consumer, which all servers must persist.
const countInterval = time.Minute

// countRecords periodically counts the records in the local replica of the users bucket, so that the replicas can be
// compared. It runs until ctx is canceled. The server's own message count is unsuitable: it includes barriers
// (short-lived synchronization writes), and a server that was killed keeps old ones forever.
func (n *Node) countRecords(ctx context.Context) {
	users := stream.Name(stream.Users)
	for {
		n.mu.Lock()
		interval := countInterval
		if slices.ContainsFunc(n.differences, func(d replica.Difference) bool { return d.Stream == users }) {
			interval = statsInterval // so that the warning clears soon after the repair
		}
		n.mu.Unlock()

		if stream.Pause(ctx, interval+rand.N(time.Second)) != nil { // jitter, to avoid coinciding with the barriers
			return
		}

		state, err := n.countLocalRecords(ctx, stream.Users)
		if errors.Is(err, errStreamChanged) {
			state, err = n.countLocalRecords(ctx, stream.Users)
		}
		if err != nil {
			continue
		}

		n.mu.Lock()

		// Keep only the newest few counts. Build a new slice, because publishStats may still be reading the old one.
		counts := append(slices.Clone(n.recordCounts), replica.Report{replica.UserRecords: state})
		n.recordCounts = counts[max(0, len(counts)-replica.ReportsPerNode):]
		n.mu.Unlock()
	}
}

// recordCount holds the server's counts for a bucket (raw), and the counts derived from them without barriers
// (records).
type recordCount struct{ raw, records sys.ReplicaState }

// excludeBarriers corrects the message counts in replicas for each KV bucket, other than the users bucket, whose
// replicas have differed. The corrected counts leave out barriers (short-lived synchronization writes), which a backup
// writes to these buckets too, and which a server that was killed keeps forever. cache lists those buckets by stream
// name with their last counts, and is updated.
func (n *Node) excludeBarriers(ctx context.Context, replicas replica.Report, cache map[string]recordCount) {
	n.mu.Lock()

	// Start tracking each bucket whose replicas differ in a way that is neither lag nor corruption, so leftover
	// barriers may be the cause.
	for _, d := range n.differences {
		if _, isKnown := cache[d.Stream]; !isKnown && !d.Lags && !indicatesDamage(d) {
			cache[d.Stream] = recordCount{}
		}
	}
	n.mu.Unlock()

	for name, count := range cache {
		raw, exists := replicas[name]

		// Leave the counts alone if the replica's messages expire by age, or if the replica isn't current.
		if !exists || raw.Expires || raw.IsBehind {
			continue
		}

		// Counting is expensive, so repeat it only if the bucket has changed.
		if raw != count.raw {
			records, err := n.countLocalRecords(ctx, strings.TrimPrefix(name, "KV_"))
			if err != nil {
				continue
			}
			count = recordCount{raw, records}
			cache[name] = count
		}
		replicas[name] = count.records
	}
}

var errStreamChanged = errors.New("the stream has changed during the count")

// countLocalRecords returns the counts of the local replica of a KV bucket, leaving out barriers (short-lived
// synchronization writes). It returns errStreamChanged if the bucket changed meanwhile, or the barriers were counted on
// another node.
func (n *Node) countLocalRecords(ctx context.Context, bucket string) (sys.ReplicaState, error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()

	before, err := n.bucketState(ctx, bucket)
	if err != nil {
		return before, err
	}

	// A consumer that is filtered to the barriers reports their number as pending.
	barriers, err := stream.Open(ctx, n.cfg.Conn, stream.Name(bucket), n.cfg.Node, nats.ConsumerConfig{
		DeliverPolicy: nats.DeliverAllPolicy, FilterSubject: stream.Subject(bucket, stream.BarrierPrefix+">"),
		HeadersOnly: true,
	})
	if err != nil {
		return before, err
	}

	after, err := n.bucketState(ctx, bucket)
	barriers.Close()
	if err != nil {
		return before, err
	}

	// The count is usable only if the bucket didn't change, and the consumer ran on this node's replica.
	if after != before || barriers.Node != n.cfg.Node || barriers.Pending > after.Messages {
		return before, errStreamChanged
	}

	// Report the records as if they had no gaps, so that replicas with different barriers compare as equal.
	records := after.Messages - barriers.Pending
	return sys.ReplicaState{Messages: records, FirstSeq: after.LastSeq + 1 - records, LastSeq: after.LastSeq}, nil
}

// bucketState returns the local server's message counts for the named KV bucket.
func (n *Node) bucketState(ctx context.Context, bucket string) (sys.ReplicaState, error) {
	streams, err := n.cfg.Monitor.Streams(ctx, monitoredAccount)
	for _, data := range streams {
		var s struct {
			Name  string
			State sys.ReplicaState
		}
		if json.Unmarshal(data, &s) == nil && s.Name == stream.Name(bucket) {
			return s.State, nil
		}
	}

	return sys.ReplicaState{}, errors.Join(err, fmt.Errorf("the server has no bucket %s", bucket))
}
