package gateway

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/tick"
)

// This file decides whose clients a gateway serves. Normally it serves those of its own node. A pull that goes through
// another node can reach the consumer before the subscription to its inbox does, and the server then drops the pull.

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

// nodesToServe decides whose clients this node's gateway serves. The result is true for each such node. lastHeard has
// the time of the last heartbeat from each other node's gateway. hasLease says whether this node's access data is
// confirmed as current.
//
//   - With a lease, it serves its own node, and stands in for every gateway that has gone silent.
//   - Without a lease it could only reject requests, so it serves nobody, and the others stand in for it.
//   - Without a lease and with all the others silent, it serves its own node after all, because an error is better than
//     no response.
func nodesToServe(localNode string, hasLease bool, lastHeard map[string]time.Time, now time.Time) map[string]bool {
	serve := map[string]bool{localNode: true}
	for node, heardAt := range lastHeard {
		isSilent := now.Sub(heardAt) > silenceTimeout
		serve[node] = hasLease && isSilent
		serve[localNode] = serve[localNode] && (hasLease || isSilent) // becomes false if we have no lease and this peer is alive
	}
	return serve
}

// serveNodes lets the gateways of different nodes stand in for each other, until ctx is canceled. It exchanges
// heartbeats with the other gateways. It subscribes to the requests of each node that this gateway should serve, as
// decided by nodesToServe, and unsubscribes from the rest.
func (g *Gateway) serveNodes(ctx context.Context) {
	heartbeats := make(chan *nats.Msg, 64)
	if _, err := g.nc.ChanSubscribe(heartbeatPrefix+"*", heartbeats); err != nil {
		g.cfg.Log.Error("the gateway cannot subscribe", "err", err)
		return
	}

	routes := g.routes(context.WithoutCancel(ctx)) // lets requests in flight finish during shutdown
	lastHeard := map[string]time.Time{}
	serving := map[string][]*nats.Subscription{} // by node
	evictions := evictionSchedule{}
	evicting := sync.WaitGroup{}
	defer evicting.Wait()
	heartbeatTick := tick.NextTick(time.Now(), heartbeatInterval)
	isHeartbeatDue := true

	for {
		now := g.cfg.Now()
		_, hasLease := g.cfg.View.Lease() // whether this process's access data is confirmed to be current

		g.discoverNodes(lastHeard, now)

		for node, serve := range nodesToServe(g.cfg.Node, hasLease, lastHeard, now) {
			switch subs, isServed := serving[node]; {
			case serve && !isServed:
				serving[node] = g.subscribeRoutes(routes, node)
			case !serve && isServed:
				delete(serving, node)
				go g.drain(subs)
			}
		}

		// Disconnect the gateways that stay silent. A hung gateway would otherwise swallow its share of the queue
		// group's requests.
		for _, node := range evictions.due(hasLease, lastHeard, now) {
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
		case <-g.leaseCh: // the lease was gained or lost
		case <-heartbeatTick:
			heartbeatTick = tick.NextTick(time.Now(), heartbeatInterval)
		case m := <-heartbeats:
			isHeartbeatDue = false // don't answer a heartbeat with another
			g.noteHeartbeat(lastHeard, m)
		}
	}
}

// discoverNodes adds the other nodes that lastHeard lacks, as if they had just sent a heartbeat. The lease holders
// reveal which nodes exist.
func (g *Gateway) discoverNodes(lastHeard map[string]time.Time, now time.Time) {
	for _, holder := range g.cfg.View.Holders() {
		if _, known := lastHeard[holder.Node]; !known && holder.OnNode() && holder.Node != g.cfg.Node {
			lastHeard[holder.Node] = now
		}
	}
}

// noteHeartbeat records in lastHeard when the gateway that sent m was last able to serve.
func (g *Gateway) noteHeartbeat(lastHeard map[string]time.Time, m *nats.Msg) {
	switch node := strings.TrimPrefix(m.Subject, heartbeatPrefix); {
	case node == g.cfg.Node: // this gateway's own heartbeat
	case string(m.Data) == awayHeartbeat: // that gateway asks the others to take over
		lastHeard[node] = time.Time{} // counts as silent at once
	default:
		lastHeard[node] = g.cfg.Now()
	}
}

// sendHeartbeat tells the other gateways that this one is alive. If canServe is false, it asks them to take over its
// clients.
func (g *Gateway) sendHeartbeat(canServe bool) {
	var payload []byte
	if !canServe {
		payload = []byte(awayHeartbeat)
	}
	_ = g.nc.Publish(heartbeatPrefix+g.cfg.Node, payload) // if it is lost, the others take over
}

// subscribeRoutes subscribes to the requests of node's clients on every route, and returns the subscriptions.
func (g *Gateway) subscribeRoutes(routes []route, node string) (subs []*nats.Subscription) {
	if node != g.cfg.Node {
		g.cfg.Log.Info("the gateway serves the clients of another node", "node", node)
	}

	for _, r := range routes {
		sub, err := g.nc.QueueSubscribe(r.subject(node), queueGroup, r.handle)
		if err != nil { // the connection is closed, so the process is exiting
			g.cfg.Log.Error("the gateway cannot subscribe", "err", err)
			continue
		}
		subs = append(subs, sub)
	}
	return subs
}

// handOver makes the other gateways take over before this one stops, so that no request is lost. It announces the stop,
// keeps serving briefly while the others subscribe, and then drains the subscriptions in serving, which are grouped by
// node.
func (g *Gateway) handOver(ctx context.Context, serving map[string][]*nats.Subscription) {
	g.sendHeartbeat(false /* canServe */)
	if g.nc.FlushTimeout(drainTimeout) == nil {
		_ = tick.Pause(ctx, handoverDelay)
	}

	var all []*nats.Subscription
	for _, subs := range serving {
		all = append(all, subs...)
	}
	g.drain(all)
}

// drain closes the subscriptions after their received messages are handled, or after drainTimeout.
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
				_ = sub.Unsubscribe() // fails for those that are already closed
			}
			return
		}
	}
	// After a reconnect during a drain, nats.go subscribes again and then forgets the subscription. The server would
	// keep sending it a share of the requests, so reconnect to clear it.
	if g.nc.Stats().Reconnects != reconnects {
		_ = g.nc.ForceReconnect()
	}
}
