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

	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
)

// The servers place a consumer on a random replica, so it takes several attempts to reach each node. The attempts in
// one round are made concurrently.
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
// only thirdReplicaTimeout for the third. It fails if it can't open enough of them within stallTimeout.
func (r *replicaReader) openSources(ctx context.Context, from uint64) error {
	for began := time.Now(); ; {
		var err error
		if r.mayUsePullConsumers {
			err = r.openPulled(ctx, from)
		} else {
			err = r.openPushed(ctx, from, r.missingNodes())
		}

		missing := r.missingNodes()

		// Stop if all replicas are open, or if two are and another attempt would exceed the wait for the third.
		if len(missing) == 0 || (len(r.sources) > 1 && time.Since(began)+retryInterval > thirdReplicaTimeout) {
			return nil
		}

		err = cmp.Or(err, fmt.Errorf("the replica on %s cannot be read", missing[0]))
		if time.Since(began) > stallTimeout || r.nc.IsClosed() {
			return r.unavailableError(fmt.Errorf("two replicas are needed to compare: %w", err))
		}
		if ctxErr := tick.Pause(ctx, retryInterval); ctxErr != nil {
			return r.unavailableError(fmt.Errorf("%w: %w", err, ctxErr))
		}
	}
}

func (r *replicaReader) missingNodes() []string {
	return slices.DeleteFunc(slices.Clone(r.nodes), func(node string) bool { return r.sources[node] != nil })
}

// openConcurrently calls open n times in parallel, with a timeout. It returns the successful results in the order of
// the calls, and the error of the first call that failed.
func openConcurrently[T any](ctx context.Context, n int, open func(ctx context.Context, i int) (*T, error)) ([]*T, error) {
	ctx, cancel := context.WithTimeout(ctx, stream.APITimeout)
	defer cancel()

	opened := make([]*T, n)
	errs := make([]error, n)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { opened[i], errs[i] = open(ctx, i) })
	}
	wg.Wait()

	return slices.DeleteFunc(opened, func(t *T) bool { return t == nil }), cmp.Or(errs...)
}

// consumerConfig returns the settings for a temporary consumer that reads one replica of r's stream.
func (r *replicaReader) consumerConfig(from uint64) nats.ConsumerConfig {
	// Normally, read from the sequence from. If nobody wants the messages (onMessage is nil), they are only compared,
	// and headers are enough.
	config := nats.ConsumerConfig{DeliverPolicy: nats.DeliverByStartSequencePolicy, OptStartSeq: from, HeadersOnly: r.onMessage == nil}

	// With a subject filter, use other settings altogether: the last message of each matching subject, with its
	// payload.
	if r.filter != "" {
		config = nats.ConsumerConfig{DeliverPolicy: nats.DeliverLastPerSubjectPolicy, FilterSubject: r.filter}
	}

	// The stream may set a maximum for the inactive threshold. If so, use stallTimeout, capped at that maximum. If not,
	// the maximum is 0, so this leaves the threshold unset, and the code that creates the consumer fills in its
	// default.
	config.InactiveThreshold = min(r.consumerLimits.InactiveThreshold, stallTimeout)

	// Turn off MaxAckPending explicitly. Otherwise the server would apply the stream's limit, and then reject the
	// consumer, because it uses no acks.
	if r.consumerLimits.MaxAckPending > 0 {
		config.MaxAckPending = -1
	}
	return config
}

// openPulled tries to open the missing replicas through pull consumers, and adds them to r.sources. The servers place
// each consumer on a random replica, so it creates several and deletes those that aren't needed. A nil error doesn't
// mean that all replicas are open.
func (r *replicaReader) openPulled(ctx context.Context, from uint64) error {
	for range maxPlacementRounds {
		needsPayloadSource := r.payloadSource() == nil
		pullers, err := openConcurrently(ctx, attemptsPerNode*len(r.missingNodes()), func(ctx context.Context, i int) (*puller, error) {
			config := r.consumerConfig(from)

			// If only one replica needs to send payloads, the others send just headers. The first new consumer asks for
			// payloads, unless an open one already delivers them.
			if r.payloadsFromOneReplica {
				config.HeadersOnly = !needsPayloadSource || i > 0
			}
			return newPuller(ctx, r.nc, r.name, config)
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

// close stops all open replicas concurrently, and waits for them.
func (r *replicaReader) close() {
	var wg sync.WaitGroup
	for _, src := range r.sources {
		wg.Go(src.stop)
	}
	wg.Wait()
	r.sources = nil
}
