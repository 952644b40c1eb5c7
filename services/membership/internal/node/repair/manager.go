package repair

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/services/membership/internal/guard/storecheck"
	"unibus.internal/services/membership/internal/node/assignments"
	"unibus.internal/services/membership/internal/node/suspect"
	"unibus.internal/services/membership/internal/rooms/queues"
)

// Config configures a Manager.
type Config struct {
	Node    string
	Conn    *nats.Conn // connection to account CTRL
	Rooms   *nats.Conn // connection to account BUS
	Monitor *sys.Monitor

	// StoreReport is the path of the report file written by the background check for damaged JetStream files. It is
	// empty if no such check runs.
	StoreReport string
	// CanRestartServer says whether the node has a command that stops and starts its nats-server.
	CanRestartServer bool

	// DialAccount connects to an application account, with permission to make a stream's leader step down.
	DialAccount func(bus.AppAccount) (*nats.Conn, error)
	// CheckSkips moves the leadership of a room's consumers away from a damaged replica, and rewinds those that may
	// have skipped messages there. It reports whether it has finished.
	CheckSkips func(context.Context, *queues.Damage) (done bool)
	// Assignments says whether this node or a peer has forgotten consumers or streams. It is called with the manager's
	// lock held, so it must not block. It may be nil.
	Assignments func() assignments.Status

	Log *slog.Logger
	Now func() time.Time
}

// Manager repairs the replicas of one node while Run runs. It is safe for concurrent use, except for ExcludeBarriers.
type Manager struct {
	cfg       Config
	reportDue chan struct{} // see ReportDue
	statsDue  chan struct{} // see StatsDue
	roundDue  chan struct{} // wakes publishRounds

	bucketCounts map[string]recordCount // the last counts of the KV buckets that ExcludeBarriers corrects, by stream name

	mu sync.Mutex

	// What the node has passed in.
	allNodes            []NodeStatus // all nodes, this one included, sorted by name
	stats               map[string]*peerStats
	outOfServiceFor     bus.FaultCode // "" while the node serves
	hasOnlyCopyInMemory bool          // a restart would lose a memory stream with one replica

	// What the checks have found.
	storeReport  storecheck.Report
	differences  []replica.Difference // differences between the replicas of all nodes, at the last measurement
	recordCounts []replica.Report     // the newest record counts of the local users bucket
	counts       suspect.Histories
	// bucketDiffersSince records, by stream name, since when a KV bucket's replicas have differed in a way that leftover
	// barriers could explain: see ExcludeBarriers.
	bucketDiffersSince map[string]time.Time

	// The repairs that are under way.
	recovery     recovery
	resync       resyncState
	rounds       rounds
	restartedFor map[restartReason]time.Time // when the server last restarted for each order
}

// New returns a Manager that repairs nothing until Run is called.
func New(cfg Config) *Manager {
	return &Manager{
		cfg:          cfg,
		reportDue:    make(chan struct{}, 1),
		statsDue:     make(chan struct{}, 1),
		roundDue:     make(chan struct{}, 1),
		bucketCounts: map[string]recordCount{},
		stats:        map[string]*peerStats{},
		recovery:     newRecovery(cfg),
		resync:       resyncState{replicas: map[string]suspect.Replica{}, rejoinedAt: cfg.Now()},
		rounds:       rounds{sentAt: map[uint64]time.Time{}, lastReceived: map[string]receivedRound{}},
		restartedFor: map[restartReason]time.Time{},
	}
}

// Run watches the local replicas and drives their repair, until ctx is canceled.
func (m *Manager) Run(ctx context.Context) {
	var wg sync.WaitGroup
	wg.Go(func() { m.watchStore(ctx) })         // drives the repair of corrupt replicas
	wg.Go(func() { m.stepDownInAccounts(ctx) }) // gives up leadership of damaged application streams
	wg.Go(func() { m.monitorSuspects(ctx) })    // drives the repair of replicas with missing messages
	wg.Go(func() { m.publishRounds(ctx) })      // sends message counts to the peers during a comparison
	wg.Go(func() { m.protectConsumers(ctx) })   // keeps room consumers from skipping lost messages
	wg.Go(func() { m.countRecords(ctx) })       // counts the records in the users bucket
	wg.Wait()
}

// wake signals a channel with a buffer of one, unless a signal is already pending.
func wake(due chan<- struct{}) {
	select {
	case due <- struct{}{}:
	default:
	}
}
