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
	"unibus.internal/bus/fence"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/stream"
)

// Config configures a Gateway.
type Config struct {
	View *lease.View
	Node string
	// Connect opens a connection to account BUS with the gateway's key. With once it fails at the first error;
	// otherwise the connection tries again for ever.
	Connect func(once bool) (*nats.Conn, error)
	Limits  ConsumerLimits
	// OnFenced is called when the recorder may store messages in a room again. It must not block.
	OnFenced func()
	// OnTerminate gets each +TERM of a shared consumer, and must not block. It calls forward once the job has its dead letter.
	OnTerminate func(room bus.RoomID, consumer string, seq, deliveries uint64, reason string, forward func())

	Audit   func(bus.AuditEntry)
	Log     *slog.Logger
	Now     func() time.Time
	Metrics prometheus.Registerer
}

// Gateway is the gateway of one node. The View must call HandleChange and HandleLease. It is safe for concurrent use.
type Gateway struct {
	cfg     Config
	metrics *metrics
	senders bus.Senders

	nc         *nats.Conn    // set before opened is closed, and before any route or task runs
	opened     chan struct{} // closed when nc is set
	connectErr atomic.Pointer[error]
	stopped    chan struct{} // closed when Run returns
	leaseCh    chan struct{} // gets a value when the lease begins or ends

	// pulls is held for reading from the decision about a pull until the pull is written.
	pulls     sync.RWMutex
	fences    fenceQueue
	creations creationTracker
	limits    rateLimits
	inFlight  callSlots
	live      *liveRequests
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

// routes lists what the gateway serves for its own node, and for another node while that node's gateway is silent.
func (g *Gateway) routes(ctx context.Context) []route {
	return []route{
		{func(node string) string { return "js.*." + node + ".>" }, func(m *nats.Msg) { g.handleAPI(ctx, m) }},
		{func(node string) string { return "reply.*.*.ack." + node + ".*.*.*.*.*.*" }, g.handleAck},
		{liveRequestSubject, g.handleLiveRequest},
	}
}

// tasks lists what runs while the gateway has its connection.
func (g *Gateway) tasks() []func(context.Context) {
	return []func(context.Context){
		g.serveNodes,
		g.runFences,
		g.fenceBeforeExpiries,
		g.sweepConsumers,
	}
}

// Run serves until ctx ends. It then hands its clients over to the other nodes, and finishes the requests in flight.
func (g *Gateway) Run(ctx context.Context) {
	defer close(g.stopped)
	sub, err := fence.Serve(g.cfg.View.Config().Conn, g.cfg.Node, func(room bus.RoomID) error { return g.handleFenceRequest(ctx, room) })
	if err != nil {
		g.cfg.Log.Error("nobody can request a fence of this node", "err", err)
	} else {
		defer func() { _ = sub.Unsubscribe() }()
	}
	if !g.connect(ctx) {
		return
	}
	defer g.nc.Close()
	g.subscribeResponses()
	var running sync.WaitGroup
	for _, task := range g.tasks() {
		running.Go(func() { task(ctx) })
	}
	running.Wait()
	g.inFlight.wait()
	g.awaitLastResponses(ctx)
	_ = g.nc.FlushTimeout(time.Second)
}

// connect waits for level 8 and opens the connection. It returns false if ctx ends first. It must not connect earlier:
// an auth service with the settings of an earlier release would close the connection.
func (g *Gateway) connect(ctx context.Context) bool {
	for {
		if g.cfg.View.Level() >= stream.Level8 {
			nc, err := g.cfg.Connect(false)
			if err == nil {
				g.nc = nc
				close(g.opened)
				return true
			}
			if g.connectErr.Swap(&err) == nil {
				g.cfg.Log.Error("the gateway cannot connect, so this node stores no messages", "err", err)
			}
		}
		select {
		case <-ctx.Done():
			return false
		case <-g.leaseCh:
		case <-bus.NextTick(time.Now(), time.Second):
		}
	}
}

// WaitConn returns the gateway's connection as soon as there is one, which is from level 8 on. Run closes it.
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

// Fault returns why the gateway cannot work until an operator has acted, or "".
func (g *Gateway) Fault() string {
	const next = "; it needs the configuration of this release: unibusctl deploy stage, then cluster rollout restart"
	nc, err := g.conn(), g.connectErr.Load()
	switch {
	case nc == nil && err != nil:
		return "its gateway has no key" + next
	case nc != nil && !nc.IsConnected() && errors.Is(nc.LastError(), nats.ErrAuthorization):
		return "its server refuses the key of its gateway" + next
	}
	return ""
}

// kickDelay is longer than an auth service takes to close a connection whose key it does not know.
const kickDelay = 300 * time.Millisecond

// checkSetup returns an error if the gateway could not work at level 8, because its key, the server or an auth service
// has the configuration of an earlier release.
func (g *Gateway) checkSetup(ctx context.Context) error {
	nc, err := g.cfg.Connect(true)
	if err != nil {
		return fmt.Errorf("it cannot connect: %w", err)
	}
	defer nc.Close()
	// Only the mapping turns this into a subject that is not denied. No consumer has the name.
	if err := nc.Publish("acked.check.check.0.0.0.0.0", nil); err != nil {
		return err
	}
	if err := stream.Pause(ctx, kickDelay); err != nil {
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
