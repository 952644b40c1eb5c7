package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus/stream"
)

// The servers place a consumer on a random replica, so it takes several to reach each node. Those of a round are created at once.
const (
	attemptsPerNode    = 2
	maxPlacementRounds = 10
)

// replicaSource reads one node's replica.
type replicaSource struct {
	node    string
	next    func() (stream.Message, error, bool)
	stop    func()
	head    stream.Message // the next message
	hasHead bool           // head is set
	done    bool           // the replica has no more messages

	headersOnly bool // another replica sends the payloads
}

// isAt reports whether seq is the replica's next message.
func (s *replicaSource) isAt(seq uint64) bool { return s.hasHead && s.head.Sequence == seq }

// openSources opens a reader, starting at sequence from, on each replica that has none yet. Once two are open, it waits
// only thirdReplicaTimeout for the third.
func (r *replicaReader) openSources(ctx context.Context, from uint64) error {
	for began := time.Now(); ; {
		var err error
		if r.mayPull {
			err = r.openPulled(ctx, from)
		} else {
			err = r.openPushed(ctx, from, r.missingNodes())
		}
		missing := r.missingNodes()
		if len(missing) == 0 || (len(r.sources) > 1 && time.Since(began)+retryInterval > thirdReplicaTimeout) {
			return nil
		}
		err = cmp.Or(err, fmt.Errorf("the replica on %s cannot be read", missing[0]))
		if time.Since(began) > stallTimeout || r.nc.IsClosed() {
			return r.unavailable(fmt.Errorf("two replicas are needed to compare: %w", err))
		}
		if ended := stream.Pause(ctx, retryInterval); ended != nil {
			return r.unavailable(fmt.Errorf("%w: %w", err, ended))
		}
	}
}

func (r *replicaReader) missingNodes() []string {
	return slices.DeleteFunc(slices.Clone(r.nodes), func(node string) bool { return r.sources[node] != nil })
}

// openAtOnce calls open n times at once. It returns what has been opened, in the order of the calls, and one of the errors.
func openAtOnce[T any](ctx context.Context, n int, open func(ctx context.Context, i int) (*T, error)) ([]*T, error) {
	ctx, cancel := context.WithTimeout(ctx, stream.APITimeout)
	defer cancel()
	opened := make([]*T, n)
	failed := make([]error, n)
	var all sync.WaitGroup
	for i := range n {
		all.Go(func() { opened[i], failed[i] = open(ctx, i) })
	}
	all.Wait()
	return slices.DeleteFunc(opened, func(t *T) bool { return t == nil }), cmp.Or(failed...)
}

// consumerConfig returns the settings that pull and push consumers share. An InactiveThreshold of 0 leaves the choice to them.
func (r *replicaReader) consumerConfig(from uint64) nats.ConsumerConfig {
	start := nats.ConsumerConfig{DeliverPolicy: nats.DeliverByStartSequencePolicy, OptStartSeq: from, HeadersOnly: r.callback == nil}
	if r.filter != "" {
		start = nats.ConsumerConfig{DeliverPolicy: nats.DeliverLastPerSubjectPolicy, FilterSubject: r.filter}
	}
	start.InactiveThreshold = min(r.consumerLimits.InactiveThreshold, stallTimeout)
	if r.consumerLimits.MaxAckPending > 0 { // the server would apply the stream's limit, and then refuse a consumer without acks
		start.MaxAckPending = -1
	}
	return start
}

// openPulled tries to open the missing replicas through pull consumers.
func (r *replicaReader) openPulled(ctx context.Context, from uint64) error {
	for range maxPlacementRounds {
		lacksPayloads := r.payloadSource() == nil
		pullers, err := openAtOnce(ctx, attemptsPerNode*len(r.missingNodes()), func(ctx context.Context, i int) (*puller, error) {
			start := r.consumerConfig(from)
			if r.sharesPayloads {
				start.HeadersOnly = !lacksPayloads || i > 0
			}
			return newPuller(ctx, r.nc, r.name, start)
		})
		for _, p := range pullers {
			if slices.Contains(r.missingNodes(), p.node()) {
				r.sources[p.node()] = p.startSource(ctx)
			} else {
				p.deleteConsumer()
			}
		}
		if err != nil || len(r.missingNodes()) == 0 {
			return err
		}
	}
	return nil
}

// errIdle ends the reading of a replica that has no more messages.
var errIdle = errors.New("no more messages")

func (r *replicaReader) close() {
	var all sync.WaitGroup
	for _, src := range r.sources {
		all.Go(src.stop)
	}
	all.Wait()
	r.sources = nil
}
