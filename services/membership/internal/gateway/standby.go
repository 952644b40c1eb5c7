package gateway

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// This file decides whose clients a gateway serves. Normally those are the clients of its own node: a pull that goes
// over a third node can reach the consumer before the subscription to its inbox does, and the server then drops it.

const (
	heartbeatPrefix   = "gateway.alive."
	heartbeatInterval = time.Second
	// silenceTimeout is the time without a heartbeat after which the other gateways take over.
	silenceTimeout = 2500 * time.Millisecond
	// handoverDelay is how long a stopping gateway goes on serving, while the others subscribe.
	handoverDelay = 100 * time.Millisecond
	drainTimeout  = time.Second
	// awayHeartbeat is the payload with which a gateway asks the others to take over.
	awayHeartbeat = "away"
	queueGroup    = "gateway"
)

// nodesToServe reports, for each node, whether this gateway should serve that node's clients. own is this node, and
// lastHeard holds the last heartbeat of every other node. With a lease, the gateway serves its own node and every
// silent one. Without a lease it can only reject requests, so it serves its own node only if all other gateways are
// silent; an error is better than no response.
func nodesToServe(own string, hasLease bool, lastHeard map[string]time.Time, now time.Time) map[string]bool {
	serve := map[string]bool{own: true}
	for node, at := range lastHeard {
		isSilent := now.Sub(at) > silenceTimeout
		serve[node] = hasLease && isSilent
		serve[own] = serve[own] && (hasLease || isSilent)
	}
	return serve
}

// serveNodes exchanges heartbeats with the other gateways until ctx ends. It subscribes to the requests of each node
// that this gateway should serve, as decided by nodesToServe, and unsubscribes from the rest.
func (g *Gateway) serveNodes(ctx context.Context) {
	heartbeats := make(chan *nats.Msg, 64)
	if _, err := g.nc.ChanSubscribe(heartbeatPrefix+"*", heartbeats); err != nil {
		g.cfg.Log.Error("the gateway cannot subscribe", "err", err)
		return
	}
	routes := g.routes(context.WithoutCancel(ctx)) // requests in flight are finished
	lastHeard := map[string]time.Time{}
	serving := map[string][]*nats.Subscription{}
	silent := evictionSchedule{}
	evicting := sync.WaitGroup{}
	defer evicting.Wait()
	beat := bus.NextTick(time.Now(), heartbeatInterval)
	isHeartbeatDue := true
	for {
		now := g.cfg.Now()
		_, hasLease := g.cfg.View.Lease()
		for _, h := range g.cfg.View.Holders() {
			if _, known := lastHeard[h.Node]; !known && h.OnNode() && h.Node != g.cfg.Node {
				lastHeard[h.Node] = now
			}
		}
		for node, serve := range nodesToServe(g.cfg.Node, hasLease, lastHeard, now) {
			switch subs, isServed := serving[node]; {
			case serve && !isServed:
				serving[node] = g.subscribeRoutes(routes, node)
			case !serve && isServed:
				delete(serving, node)
				go g.drain(subs)
			}
		}
		for _, node := range silent.due(hasLease, lastHeard, now) {
			evicting.Go(func() { g.evict(ctx, node) })
		}
		g.metrics.servedNodes.Set(float64(len(serving)))
		if isHeartbeatDue {
			g.sendHeartbeat(hasLease)
		}
		isHeartbeatDue = true
		select {
		case <-ctx.Done():
			g.handOver(context.WithoutCancel(ctx), serving)
			return
		case <-g.leaseCh:
		case <-beat:
			beat = bus.NextTick(time.Now(), heartbeatInterval)
		case m := <-heartbeats:
			isHeartbeatDue = false
			switch node := strings.TrimPrefix(m.Subject, heartbeatPrefix); {
			case node == g.cfg.Node:
			case string(m.Data) == awayHeartbeat:
				lastHeard[node] = time.Time{}
			default:
				lastHeard[node] = g.cfg.Now()
			}
		}
	}
}

func (g *Gateway) sendHeartbeat(canServe bool) {
	var payload []byte
	if !canServe {
		payload = []byte(awayHeartbeat)
	}
	_ = g.nc.Publish(heartbeatPrefix+g.cfg.Node, payload) // without it the others take over
}

func (g *Gateway) subscribeRoutes(routes []route, node string) (subs []*nats.Subscription) {
	if node != g.cfg.Node {
		g.cfg.Log.Info("the gateway serves the clients of another node", "node", node)
	}
	for _, r := range routes {
		sub, err := g.nc.QueueSubscribe(r.subject(node), queueGroup, r.handle)
		if err != nil { // the connection is closed, and the process ends
			g.cfg.Log.Error("the gateway cannot subscribe", "err", err)
			continue
		}
		subs = append(subs, sub)
	}
	return subs
}

// handOver makes the other gateways take over before this one stops, so that no request is lost.
func (g *Gateway) handOver(ctx context.Context, serving map[string][]*nats.Subscription) {
	g.sendHeartbeat(false)
	if g.nc.FlushTimeout(drainTimeout) == nil {
		_ = stream.Pause(ctx, handoverDelay)
	}
	var all []*nats.Subscription
	for _, subs := range serving {
		all = append(all, subs...)
	}
	g.drain(all)
}

// drain ends subscriptions after their received messages are handled.
func (g *Gateway) drain(subs []*nats.Subscription) {
	reconnects := g.nc.Stats().Reconnects
	closed := make(chan struct{}, len(subs))
	for _, sub := range subs {
		sub.SetClosedHandler(func(string) { closed <- struct{}{} })
		if !g.nc.IsConnected() || sub.Drain() != nil {
			_ = sub.Unsubscribe()
		}
	}
	timeout := time.NewTimer(drainTimeout)
	defer timeout.Stop()
	for range subs {
		select {
		case <-closed:
		case <-timeout.C:
			for _, sub := range subs {
				_ = sub.Unsubscribe() // fails for those that are closed
			}
			return
		}
	}
	// After a reconnect during a drain, the client library subscribes again and then forgets the subscription. The
	// server would send it a share of the requests for ever.
	if g.nc.Stats().Reconnects != reconnects {
		_ = g.nc.ForceReconnect()
	}
}
