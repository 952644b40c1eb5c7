package change

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"log/slog"
	"maps"
	"reflect"
	"slices"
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

// Memory keeps the buckets of a cluster in memory, and has a clock that the test moves. A Store on it
// runs all its own code; only JetStream and the leases are missing, so it shows no races.
type Memory struct {
	jetstream.JetStream
	Store *Store // acts as the operator
	// FailIn counts down with each write, and the one that brings it to 0 fails.
	FailIn int
	Scans  int          // how often a whole bucket was read
	Level  stream.Level // the storage format level; 0 means the newest

	mu       sync.Mutex
	now      time.Time
	table    *access.Table
	messages map[string]stream.Message // the newest of each subject
	sequence uint64
}

// NewMemory returns an empty cluster.
func NewMemory(now time.Time) *Memory {
	m := &Memory{
		table:    access.NewTable(access.Keep{EncryptionKeys: true}),
		messages: map[string]stream.Message{},
	}
	log, clock := slog.New(slog.DiscardHandler), func() time.Time { return m.State().Now }
	noServers := func(context.Context) ([]string, error) { return nil, errors.New("no servers") }
	m.Store = &Store{
		core: &storeCore{
			bucketReader: m, view: m, proofs: m, js: m, log: log, now: clock,
			servers:  &serverClient{fetchNodes: noServers, log: log, now: clock},
			keyLocks: map[string]*keyLock{}, bucketUsage: map[string]usageSample{},
		},
		caller: Caller{Name: "direct"}, onWait: func(lease.Holder, time.Duration) {},
	}
	m.SetTime(now)
	return m
}

// Fork returns an independent copy of the cluster.
func (m *Memory) Fork() *Memory {
	fork := NewMemory(m.now)
	m.mu.Lock()
	defer m.mu.Unlock()
	fork.Level, fork.table, fork.messages, fork.sequence = m.Level, m.table, maps.Clone(m.messages), m.sequence
	return fork
}

// Writes returns how many records have been written.
func (m *Memory) Writes() uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.sequence
}

// SetTime moves the clock.
func (m *Memory) SetTime(now time.Time) {
	m.now = now
	for _, bucket := range []string{stream.Users, stream.Handles, stream.Invites} {
		m.Store.SetStreamHealth(now, []stream.Health{{Stream: stream.Name(bucket), Replicas: stream.Replicas, LimitBytes: 1 << 30}})
	}
}

// Records returns the records of a bucket, sorted by key.
func (m *Memory) Records(bucket string) (out []stream.Record) {
	for msg, err := range m.latestRecords(context.Background(), bucket) {
		if err != nil {
			panic(err)
		}
		out = append(out, msg.Record(stream.Subject(bucket, "")))
	}
	return out
}

func (m *Memory) PublishMsg(_ context.Context, msg *nats.Msg, opts ...jetstream.PublishOpt) (*jetstream.PubAck, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.FailIn--; m.FailIn == 0 {
		return nil, nats.ErrTimeout
	}
	// The Store learns that a handle is reserved only from the failure of its write.
	if strings.HasPrefix(msg.Subject, stream.Subject(stream.Handles, "")) && expectedRevision(opts) != m.messages[msg.Subject].Sequence {
		return &jetstream.PubAck{Duplicate: true}, nil
	}
	m.sequence++
	stored := stream.Message{Subject: msg.Subject, Sequence: m.sequence, At: m.now, Data: msg.Data}
	m.messages[msg.Subject] = stored
	if prefix := stream.Subject(stream.Users, ""); strings.HasPrefix(msg.Subject, prefix) {
		m.table = m.table.Clone()
		m.table.Put(stored.Record(prefix))
	}
	return &jetstream.PubAck{Sequence: m.sequence}, nil
}

// expectedRevision returns the argument of jetstream.WithExpectLastSequencePerSubject, which that package keeps private.
func expectedRevision(opts []jetstream.PublishOpt) uint64 {
	applied := reflect.New(reflect.TypeFor[jetstream.PublishOpt]().In(0).Elem())
	for _, opt := range opts {
		reflect.ValueOf(opt).Call([]reflect.Value{applied})
	}
	return applied.Elem().FieldByName("lastSubjectSeq").Elem().Uint()
}

func (m *Memory) Last(_ context.Context, bucket, key string) (*stream.Message, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if msg, ok := m.messages[stream.Subject(bucket, key)]; ok {
		return &msg, nil
	}
	return nil, nil
}

func (m *Memory) latestRecords(_ context.Context, bucket string) iter.Seq2[stream.Message, error] {
	m.mu.Lock()
	all := maps.Clone(m.messages)
	m.Scans++
	m.mu.Unlock()
	return func(yield func(stream.Message, error) bool) {
		for _, subject := range slices.Sorted(maps.Keys(all)) {
			if strings.HasPrefix(subject, stream.Subject(bucket, "")) && !yield(all[subject], nil) {
				return
			}
		}
	}
}

// Overwrite replaces the value of an existing record that isn't an access record, and keeps its revision.
func (m *Memory) Overwrite(bucket, key, value string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	subject := stream.Subject(bucket, key)
	message := m.messages[subject]
	message.Data = []byte(value)
	m.messages[subject] = message
}

func (m *Memory) State() access.State {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.table.At(m.now, cmp.Or(m.Level, stream.NewestLevel))
}

func (m *Memory) Access(k bus.UserKey) (*access.Access, error) { return m.State().Access(k) }
func (m *Memory) Hold(bus.UserKey) func()                      { return func() {} }
func (m *Memory) Lease() (time.Time, bool)                     { return m.State().Now.Add(lease.MaxLease), true }
func (m *Memory) Recheck(f func(access.State) error) error     { return f(m.State()) }
func (m *Memory) Barrier(context.Context) error                { return nil }
func (m *Memory) WaitSeen(context.Context, uint64) error       { return nil }
func (m *Memory) Instance() string                             { return "membership-n1" }
func (m *Memory) Of(string) lease.Proof                        { return m }
func (m *Memory) End()                                         {}

func (*Memory) HiddenLeasesEnd(sys.ConnectionLists) (time.Time, bool) { return time.Time{}, false }

func (m *Memory) Wait(context.Context, uint64, time.Time, func(lease.Holder, time.Duration)) (lease.Proven, error) {
	return lease.Proven{}, nil
}
