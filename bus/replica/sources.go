package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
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
	open := r.openPushed
	if r.isRoomCopy {
		open = r.openPulled
	}
	for began := time.Now(); ; {
		err := open(ctx, from)
		missing := r.missingNodes()
		if len(missing) == 0 || (len(r.sources) > 1 && time.Since(began)+retryInterval > thirdReplicaTimeout) {
			return nil
		}
		err = cmp.Or(err, fmt.Errorf("the replica on %s cannot be read", missing[0]))
		if time.Since(began) > stallTimeout {
			return r.unavailable(fmt.Errorf("two replicas are needed to compare: %w", err))
		}
		if ended := stream.Pause(ctx, retryInterval); ended != nil {
			return r.unavailable(errors.Join(err, ended))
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

// openPulled tries to open the missing replicas through pull consumers, which only the key for rooms may use.
func (r *replicaReader) openPulled(ctx context.Context, from uint64) error {
	for range maxPlacementRounds {
		lacksPayloads := r.payloadSource() == nil
		pullers, err := openAtOnce(ctx, attemptsPerNode*len(r.missingNodes()), func(ctx context.Context, i int) (*puller, error) {
			sendsPayloads := !r.sharesPayloads || (lacksPayloads && i == 0)
			return newPuller(ctx, r.nc, r.name, from, !sendsPayloads)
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

// openPushed tries to open the missing replicas through push consumers.
func (r *replicaReader) openPushed(ctx context.Context, from uint64) error {
	start := nats.ConsumerConfig{DeliverPolicy: nats.DeliverByStartSequencePolicy, OptStartSeq: from, HeadersOnly: r.callback == nil}
	if r.filter != "" {
		start = nats.ConsumerConfig{DeliverPolicy: nats.DeliverLastPerSubjectPolicy, FilterSubject: r.filter}
	}
	start.InactiveThreshold = min(r.consumerLimits.InactiveThreshold, stallTimeout)
	if r.consumerLimits.MaxAckPending > 0 { // the server would apply the stream's limit, and then refuse a consumer without acks
		start.MaxAckPending = -1
	}
	missing := r.missingNodes()
	readers, err := openAtOnce(ctx, len(missing), func(ctx context.Context, i int) (*stream.Reader, error) {
		return stream.Open(ctx, r.nc, r.name, missing[i], start)
	})
	for _, reader := range readers {
		if r.sources[reader.Node] == nil {
			r.sources[reader.Node] = newSource(ctx, reader)
		} else {
			reader.Close()
		}
	}
	return err
}

func newSource(ctx context.Context, reader *stream.Reader) *replicaSource {
	next, stop := iter.Pull2(reader.Messages(ctx))
	src := &replicaSource{node: reader.Node, next: next, stop: func() { stop(); reader.Close() }}
	src.head.Pending = reader.Pending
	reader.Idle = func(waited time.Duration) error {
		if waited > idleTimeout {
			return errIdle
		}
		return nil
	}
	return src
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
