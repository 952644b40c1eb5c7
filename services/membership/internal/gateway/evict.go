package gateway

import (
	"context"
	"time"

	"unibus.internal/bus/sys"
)

// This file closes the connection of a gateway that hangs. Until its server notices that, which takes a minute, it
// would stay in the queue group, and swallow its share of the requests that the others have taken over.

const (
	// evictionDelay is how long after taking over from a silent gateway this one waits before disconnecting it. If this
	// gateway was the one that was paused, the delay lets it read the heartbeats that it missed.
	evictionDelay = heartbeatInterval
	// evictionInterval is the time between attempts to disconnect another node's gateway while it sends no heartbeats.
	evictionInterval = 5 * time.Second
	evictionTimeout  = 2 * time.Second
)

// evictions maps each node whose gateway has stopped sending heartbeats to the time of the next attempt to disconnect
// that gateway.
type evictions map[string]time.Time

// due updates the schedule and returns the nodes whose silent gateways should be disconnected now. lastHeard holds each
// node's last heartbeat. A zero time means that the gateway announced its absence; it is skipped, because it leaves the
// queue group by itself.
func (e evictions) due(hasLease bool, lastHeard map[string]time.Time, now time.Time) (nodes []string) {
	for node, at := range lastHeard {
		switch next, isScheduled := e[node]; {
		case !hasLease || at.IsZero() || now.Sub(at) <= silenceTimeout:
			delete(e, node)
		case !isScheduled:
			e[node] = now.Add(evictionDelay)
		case !now.Before(next):
			e[node] = now.Add(evictionInterval)
			nodes = append(nodes, node)
		}
	}
	return nodes
}

// evict disconnects the gateway of another node by closing the connections on that node's server that use the gateway
// key. If that gateway recovers, it reconnects.
func (g *Gateway) evict(ctx context.Context, node string) {
	ctx, cancel := context.WithTimeout(ctx, evictionTimeout)
	defer cancel()
	control := g.cfg.View.Config().Conn
	for _, list := range sys.List(ctx, control, []string{node}, g.nc.Opts.Nkey, g.cfg.Now).Whole {
		for _, c := range list.Rows {
			if list.Node == node && string(c.User) == g.nc.Opts.Nkey {
				outcome := sys.Kick(ctx, control, list.Server, c.CID)
				g.cfg.Log.Warn("disconnecting the silent gateway of another node", "node", node, "outcome", outcome)
			}
		}
	}
}
