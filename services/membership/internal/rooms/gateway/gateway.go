package gateway

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/internal/control/fence"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/tick"
)

// Config configures a Gateway.
type Config struct {
	View *lease.View
	Node string
	// Connect opens a connection to account BUS with the gateway's key. The connection retries indefinitely.
	Connect func() (*nats.Conn, error)
	// ConnectOnce is like Connect, but fails on the first error.
	ConnectOnce func() (*nats.Conn, error)
	Limits      ConsumerLimits
	// IsClockConfirmed reports whether the membership service of another node agrees with this node's clock.
	IsClockConfirmed func() bool
	// OnFenced is called when the recorder may store messages in a room again. It must not block.
	OnFenced func()
	// OnTerminate is called for each +TERM ack of a job on a shared consumer, and must not block. It must call forward,
	// which passes the ack on to the server, once the job's dead letter has been stored.
	OnTerminate func(room bus.RoomID, consumer string, seq, deliveries uint64, reason string, forward func())
	// OnAck is called for every other ack of a job, before it is passed on. It must not block.
	OnAck func(room bus.RoomID, consumer string, seq uint64, body []byte)

	Audit   func(bus.AuditEntry)
	Log     *slog.Logger
	Now     func() time.Time
	Metrics prometheus.Registerer
}

// Gateway authorizes the JetStream calls and live requests of one node's clients and forwards them. The View must call
// HandleChange and HandleLease. A Gateway is safe for concurrent use.
type Gateway struct {
	cfg     Config
	metrics *metrics
	senders bus.Senders

	nc         *nats.Conn    // set before opened is closed, and before any route or task runs
	opened     chan struct{} // closed when nc is set
	connectErr atomic.Pointer[error]
	stopped    chan struct{} // closed when Run returns
	leaseCh    chan struct{} // signaled when the lease is gained or lost

	// pullBarrier is read-locked from the authorization of a pull request until the request is published. Taking the
	// write lock thus waits for all pulls that were authorized earlier.
	pullBarrier   sync.RWMutex
	fences        fenceQueue
	creations     creationTracker
	limits        rateLimits
	callsInFlight callSlots
	live          *liveRequests
}

// New returns a Gateway, which serves while Run runs.
func New(cfg Config) *Gateway {
	g := &Gateway{
		cfg: cfg, opened: make(chan struct{}), stopped: make(chan struct{}), leaseCh: make(chan struct{}, 1),
		fences: newFenceQueue(), limits: newRateLimits(), live: newLiveRequests(cfg),
	}
	g.metrics = newMetrics(g)
	return g
}

// route is a subject on which the gateway serves the clients of one node.
type route struct {
	subject func(node string) string
	handle  nats.MsgHandler
}

// routes returns the subjects that the gateway subscribes to, with their handlers. It serves them for its own node, and
// for another node while that node's gateway sends no heartbeats.
func (g *Gateway) routes(ctx context.Context) []route {
	return []route{
		{func(node string) string { return "js.*." + node + ".>" }, func(m *nats.Msg) { g.handleAPI(ctx, m) }},
		{func(node string) string { return "reply.*.*.ack." + node + ".*.*.*.*.*.*" }, g.handleAck},
		{liveRequestSubject, g.handleLiveRequest},
	}
}

// tasks returns the background loops that run while the gateway is connected.
func (g *Gateway) tasks() []func(context.Context) {
	return []func(context.Context){
		g.serveNodes,
		g.runFences,
		g.fenceBeforeExpiries,
		g.sweepConsumers,
	}
}

// Run serves until ctx is canceled. It then hands its clients over to the other nodes, and finishes the requests in
// flight.
func (g *Gateway) Run(ctx context.Context) {
	defer close(g.stopped)

	// Serve requests to fence a room, that is, to stop its deliveries to users who have lost access.
	sub, err := fence.Serve(g.cfg.View.Config().Conn, g.cfg.Node, func(room bus.RoomID) error { return g.handleFenceRequest(ctx, room) })
	if err != nil {
		g.cfg.Log.Error("cannot serve fence requests", "err", err)
	} else {
		defer func() { _ = sub.Unsubscribe() }()
	}

	if !g.connect(ctx) {
		return
	}
	defer g.nc.Close()

	// Subscribe to the responses to live requests before the first one is relayed.
	g.subscribeResponses()
	var running sync.WaitGroup
	for _, task := range g.tasks() {
		running.Go(func() { task(ctx) })
	}
	running.Wait()

	g.callsInFlight.wait()
	g.awaitLastResponses(ctx)
	_ = g.nc.FlushTimeout(time.Second)
}

// connect opens the gateway's NATS connection, and returns false if ctx is canceled first. It waits for the View's first
// lease, so that neither the gateway nor the queues touch a consumer while the data still awaits `cluster convert`.
func (g *Gateway) connect(ctx context.Context) bool {
	if g.cfg.View.WaitLease(ctx) != nil {
		return false
	}

	for {
		nc, err := g.cfg.Connect()
		if err == nil {
			g.nc = nc
			close(g.opened)
			return true
		}
		if g.connectErr.Swap(&err) == nil { // log only the first failure
			g.cfg.Log.Error("the gateway cannot connect, so this node stores no messages", "err", err)
		}

		select {
		case <-ctx.Done():
			return false
		case <-tick.NextTick(time.Now(), time.Second):
		}
	}
}

// WaitConn waits until the gateway has connected to NATS, and returns the connection. The gateway connects only once
// the View has had a lease. Run closes the connection.
func (g *Gateway) WaitConn(ctx context.Context) (*nats.Conn, error) {
	select {
	case <-g.opened:
		return g.nc, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// conn returns the connection, or nil if there is none yet.
func (g *Gateway) conn() *nats.Conn {
	select {
	case <-g.opened:
		return g.nc
	default:
		return nil
	}
}

// Fault describes a configuration problem that keeps the gateway from working and needs an operator. It returns "" if
// there is none.
func (g *Gateway) Fault() string {
	const fixHint = "; it needs the configuration of this release: unibusctl deploy stage, then cluster rollout restart"
	nc := g.conn()
	connectErr := g.connectErr.Load()

	switch {
	case nc == nil && connectErr != nil:
		return "its gateway has no key" + fixHint
	case nc != nil && !nc.IsConnected() && errors.Is(nc.LastError(), nats.ErrAuthorization):
		return "its server refuses the key of its gateway" + fixHint
	}
	return ""
}

// kickDelay is how long checkSetup waits to see whether its test connection is closed. It is longer than an auth
// service takes to close a connection with an unknown key.
const kickDelay = 300 * time.Millisecond

// checkSetup tests, for `unibusctl doctor`, that the server and the auth services accept the gateway's key, and that
// the server has the gateway's subject mappings.
func (g *Gateway) checkSetup(ctx context.Context) error {
	nc, err := g.cfg.ConnectOnce()
	if err != nil {
		return fmt.Errorf("it cannot connect: %w", err)
	}
	defer nc.Close()
	// Publish a dummy ack for a consumer that doesn't exist. It causes a permission error unless the server has the
	// subject mappings.
	if err := nc.Publish("acked.check.check.0.0.0.0.0", nil); err != nil {
		return err
	}

	// Wait to see whether an auth service closes the connection.
	if err := tick.Pause(ctx, kickDelay); err != nil {
		return err
	}
	if nc.FlushTimeout(apiTimeout) != nil || nc.Stats().Reconnects > 0 {
		return errors.New("an auth service closes its connection, because UNIBUS_SERVICE_KEYS lacks its key")
	}
	if nc.LastError() != nil {
		return errors.New("its server lacks the mappings of account BUS")
	}
	return nil
}
