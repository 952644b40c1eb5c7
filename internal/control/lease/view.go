package lease

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"log/slog"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/quorum"
	"unibus.internal/internal/natsd/stream"
)

const (
	// MaxLease is the longest lease that a service may be configured with. It outlasts the election of a stream leader, which
	// takes 5 to 8 s.
	MaxLease = 10 * time.Second
	// MinLease is the shortest lease that a service may be configured with.
	MinLease = time.Second
)

// Config configures a View. Service and Node are single subject tokens.
type Config struct {
	Conn    *nats.Conn
	Service string        // authcallout, membership, unibusctl
	Node    string        // n1; the node this process serves
	Lease   time.Duration // 0: no lease; the process decides only right after a barrier
	Log     *slog.Logger  // nil: discard
	Now     func() time.Time
	OnLease func(bool) // called when the lease is gained or lost; may be nil
	// OnChange, if not nil, is called for each change after the View has applied it and before the View acknowledges
	// it. The acknowledgement waits until done is called, from any goroutine, and carries its argument to the writer.
	// Changes come in order.
	//
	// After a reload, OnChange is called for every key that differs. It isn't called for the first load. It must not
	// block, because the feed waits for it.
	OnChange func(c access.Change, done func(EnforcementResult))

	Keep access.Keep

	Memory PersistedState // see View.PersistedState; may be zero

	// Brief marks a short-lived process. Its consumer may be on any node, which saves the servers two of three consumers: see
	// stream.Open.
	Brief bool
}

// View is an in-memory copy of the user, room and membership records that follows their stream. It tracks a lease: the time
// for which the copy is known to be current. A View is safe for concurrent use, and has data only while Run is running.
type View struct {
	cfg Config
	log *slog.Logger
	js  jetstream.JetStream

	mu                   sync.RWMutex
	levels               levelState
	outOfService         string    // see SetOutOfService
	releasedUntil        time.Time // leases that expire at this time or earlier have been given up
	firstLeaseDeadline   time.Time // when the wait for the first lease ends at the latest; zero if there is no wait
	firstStream          time.Time // see SetFirstStream
	data                 viewData
	accessCache          map[bus.UserKey]*access.Access // computed from the data, and deleted when its records change
	cachedAt             time.Time                      // the latest wall-clock time at which an entry was computed
	fault                string                         // human-readable reason why there is no lease
	isFeedLive           bool                           // the data are loaded and their feed works
	streamHandle         jetstream.Stream               // only followStream uses it
	changedCh            chan struct{}                  // closed and replaced at each change for which somebody may wait
	holders              holderSet
	dater                barrierDater
	reliedOnTimestampsAt time.Time // when the View last had to rely on timestamps to tell which leases are running
	lossDetector         lossDetector

	feed     activeFeed
	progress loadProgress
	barriers barrierTracker
	holds    holdSet
}

// usersStream is the name of the stream that a View follows.
var usersStream = stream.Name(stream.Users)

// viewData holds the stream's records and the position up to which they have been read.
type viewData struct {
	*access.Table
	created                time.Time // creation time of the stream, which identifies it
	lastSeq                uint64
	lastTime               time.Time
	expectedSum            uint64         // largest sum in a barrier or Checkpoint of this stream: see lacksKnownRevision
	lastServiceSum         uint64         // sum in the newest barrier that a service has written
	regressedKeys          []string       // keys of which the previous table had a newer record
	staleAfterAcceptedLoss bool           // an operator has accepted a loss since the load, so the table may hold more than the servers
	rollback               rollbackRecord // the newest record under rollbackKey
}

const (
	faultLoading = "the stream has not answered yet"
	faultAbsent  = "the stream of the users does not exist: unibusctl --direct cluster repair users --dry-run"
)

// New validates cfg and returns a View, which stays empty until Run is called.
func New(cfg Config) (*View, error) {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}

	if cfg.Lease != 0 && (cfg.Lease < MinLease || cfg.Lease > MaxLease) {
		return nil, bus.E(bus.Invalid, "the lease must be 1s to 10s, not %s", cfg.Lease)
	}
	for _, token := range []string{cfg.Service, cfg.Node} {
		if !instanceTokenPattern.MatchString(token) {
			return nil, bus.E(bus.Invalid, "invalid instance name %q: use a-z A-Z 0-9 _ -", token)
		}
	}

	js := stream.JetStream(cfg.Conn)
	v := newView(cfg)
	v.js = js
	v.barriers.inbox = cfg.Conn.NewInbox()
	return v, nil
}

// newView returns an empty View that hasn't loaded any records. It doesn't check cfg or use the connection: see New.
func newView(cfg Config) *View {
	return &View{
		cfg: cfg, log: cfg.Log, data: viewData{Table: access.NewTable(cfg.Keep)}, accessCache: map[bus.UserKey]*access.Access{},
		changedCh: make(chan struct{}), holders: holderSet{}, fault: faultLoading,
		levels:       levelState{inMetadata: stream.OldestRunnableLevel, confirmedLevel: stream.OldestRunnableLevel},
		lossDetector: lossDetector{PersistedState: cfg.Memory, node: cfg.Node},
		barriers:     newBarrierTracker(leaseClaim{Instance: cfg.Service + "-" + cfg.Node, Boot: newBootID(), Lease: cfg.Lease}),
		holds:        holdSet{byUser: map[bus.UserKey]map[*hold]struct{}{}},
	}
}

func randomHex(bytes int) string {
	raw := make([]byte, bytes)
	_, _ = rand.Read(raw) // never fails
	return hex.EncodeToString(raw)
}

var instanceTokenPattern = regexp.MustCompile(`^[A-Za-z0-9_-]{1,64}$`)

// Instance returns the name under which this View writes barriers and
// acknowledgements: <service>-<node>.
func (v *View) Instance() string { return v.barriers.self.Instance }

// Config returns the configuration of the View, with its defaults.
func (v *View) Config() Config { return v.cfg }

// State returns a snapshot of the View's records. The snapshot is known to be current only while the View has a lease, or
// right after Barrier: see Decide.
func (v *View) State() access.State {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return v.data.At(v.cfg.Now(), v.levels.confirmedLevel)
}

// Access is a cached version of State().Access. Two calls return the same pointer as long as the records haven't
// changed and no temporary membership has expired.
func (v *View) Access(k bus.UserKey) (*access.Access, error) {
	now := v.cfg.Now()
	v.mu.RLock()
	cached := v.accessCache[k]

	// If the clock has been set back since entries were cached, they may lack temporary roles that only seemed to have
	// expired.
	clockWentBack := v.cachedAt.Sub(now) > stream.ClockTolerance
	v.mu.RUnlock()
	if cached != nil && cached.IsCurrent(now) && !clockWentBack {
		return cached, nil
	}

	v.mu.Lock()
	defer v.mu.Unlock()
	if clockWentBack {
		clear(v.accessCache)
	}
	if clockWentBack || now.After(v.cachedAt) {
		v.cachedAt = now.Round(0) // the latest wall-clock time at which an entry was computed
	}

	cached, err := v.data.At(now, v.levels.confirmedLevel).Access(k)
	if cached != nil {
		v.accessCache[k] = cached
	}
	return cached, err
}

// IsLoaded reports whether the View has loaded all records and its consumer is working. The records then show a state that
// existed at some time; only a lease guarantees that it is still current.
func (v *View) IsLoaded() bool {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return v.isFeedLive
}

// WaitLease blocks until the View holds a lease or ctx is canceled.
func (v *View) WaitLease(ctx context.Context) error {
	return v.waitUntil(ctx, func() bool { _, ok := v.leaseLocked(); return ok })
}

// WaitSeen blocks until the View has applied sequence seq.
func (v *View) WaitSeen(ctx context.Context, seq uint64) error {
	return v.waitUntil(ctx, func() bool { return v.data.lastSeq >= seq })
}

// waitUntil blocks until cond returns true. It calls cond with mu held, and again whenever the View changes. If ctx is
// canceled first, it returns an error that says why the View isn't current.
func (v *View) waitUntil(ctx context.Context, cond func() bool) error {
	for {
		v.mu.Lock()
		ok := cond()
		changed := v.changedCh
		v.mu.Unlock()
		if ok {
			return nil
		}

		select {
		case <-changed:
		case <-ctx.Done():
			return v.notCurrentError()
		}
	}
}

// notCurrentError explains why a wait for the View has timed out. The error is normally bus.Unavailable, and names one
// of three causes: a slow load, a missing stream, or else a cluster without a quorum.
func (v *View) notCurrentError() error {
	v.mu.RLock()
	fault := cmp.Or(v.fault, "no answer in time")
	load := v.progress
	tooOld := v.levels.tooOld
	v.mu.RUnlock()

	switch {
	case tooOld != nil && v.cfg.Brief: // a service waits for the conversion, but for a command it is the final answer
		return tooOld
	case load.loaded < load.total: // not a lack of quorum, because only a quorum can create the consumer
		return bus.E(bus.Unavailable, "still loading, %d of %d records: %s", load.loaded, load.total, fault).
			WithHint("repeat the command, with a longer --timeout or none")
	case fault == faultAbsent: // the stream is missing
		problem, fixCommand, _ := strings.Cut(faultAbsent, ": ")
		return bus.E(bus.Unavailable, "%s", problem).WithHint("%s", bus.ShellLiteral(fixCommand))
	}

	// The cluster isn't responding, which points to a lack of quorum.
	return bus.E(bus.Unavailable, "%s: %s", quorum.TimedOut, fault).WithHint("unibusctl cluster status")
}

// wake wakes all callers of waitUntil. The caller holds mu.
func (v *View) wake() {
	close(v.changedCh)
	v.changedCh = make(chan struct{})
}
