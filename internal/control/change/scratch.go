package change

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
)

// scratchCluster stands in for the cluster below a Store, so that the Store's own methods can run on a private copy of
// the access records. It has no connection, so nothing that is written to it can reach the real cluster.
//
// Its clock stands still, and every write is confirmed at once. All buckets but that of the users are empty, and discard
// what is written to them.
type scratchCluster struct {
	jetstream.JetStream // nil: a change of users, rooms or grants only calls PublishMsg

	mu    sync.Mutex
	state access.State
}

// newScratchStore returns a Store that acts as an operator, and changes only a copy of state.
func newScratchStore(state access.State) *Store {
	cluster := &scratchCluster{state: state.Fork()}
	log := slog.New(slog.DiscardHandler)
	now := func() time.Time { return state.Now }
	noServers := func(context.Context) ([]string, error) { return nil, errors.New("a preview has no servers") }

	return &Store{
		core: &storeCore{
			bucketReader: cluster, view: cluster, proofs: cluster, js: cluster, log: log, now: now,
			servers:  &serverClient{fetchNodes: noServers, log: log, now: now},
			keyLocks: map[string]*keyLock{}, bucketUsage: map[string]usageSample{},
		},
		caller: Caller{Name: "direct"}, onWait: func(lease.Holder, time.Duration) {},
	}
}

// PublishMsg stores a record of the users bucket. It needs no compare-and-set, because there is no other writer.
func (c *scratchCluster) PublishMsg(_ context.Context, msg *nats.Msg, _ ...jetstream.PublishOpt) (*jetstream.PubAck, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	key, isAccessRecord := strings.CutPrefix(msg.Subject, stream.Subject(stream.Users, ""))
	if !isAccessRecord {
		return &jetstream.PubAck{Sequence: 1}, nil
	}
	c.state = c.state.With(key, msg.Data)
	return &jetstream.PubAck{Sequence: access.RevisionOf(c.state, key)}, nil
}

func (c *scratchCluster) State() access.State {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.state
}

func (c *scratchCluster) Access(k bus.UserKey) (*access.Access, error)  { return c.State().Access(k) }
func (c *scratchCluster) Recheck(decide func(access.State) error) error { return decide(c.State()) }
func (c *scratchCluster) Lease() (time.Time, bool)                      { return c.State().Now.Add(lease.MaxLease), true }
func (*scratchCluster) Hold(bus.UserKey) func()                         { return func() {} }
func (*scratchCluster) Barrier(context.Context) error                   { return nil }
func (*scratchCluster) WaitSeen(context.Context, uint64) error          { return nil }
func (*scratchCluster) Instance() string                                { return "preview" }
func (*scratchCluster) Of(string) lease.Proof                           { return instantProof{} }

func (*scratchCluster) HiddenLeasesEnd(sys.ConnectionLists) (time.Time, bool) {
	return time.Time{}, false
}

func (*scratchCluster) Last(context.Context, string, string) (*stream.Message, error) {
	return nil, nil //nolint:nilnil // a bucketReader returns nil for a missing record
}

func (*scratchCluster) latestRecords(context.Context, string) iter.Seq2[stream.Message, error] {
	return func(func(stream.Message, error) bool) {}
}

// instantProof confirms a write for which no service has to be waited for.
type instantProof struct{}

func (instantProof) End() {}

func (instantProof) Wait(context.Context, uint64, time.Time, func(lease.Holder, time.Duration)) (lease.Proven, error) {
	return lease.Proven{}, nil
}
