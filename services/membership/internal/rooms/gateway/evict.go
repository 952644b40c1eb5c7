package gateway

import (
	"context"
	"time"

	"unibus.internal/internal/natsd/sys"
)

// This file closes the connection of a gateway that hangs. Its server takes a minute to notice the hang. Until then,
// the gateway would stay in the queue group, and swallow its share of the requests that the other gateways have taken
// over.

const (
	// evictionDelay is how long after taking over from a silent gateway this one waits before disconnecting it. If this
	// gateway was the one that was paused, the delay lets it read the heartbeats that it missed.
	evictionDelay = heartbeatInterval
	// evictionInterval is the time between attempts to disconnect another node's gateway while it sends no heartbeats.
	evictionInterval = 5 * time.Second
	evictionTimeout  = 2 * time.Second
)

// evictionSchedule maps each node whose gateway has stopped sending heartbeats to the time of the next attempt to disconnect
// that gateway.
type evictionSchedule map[string]time.Time

// due updates e, which holds the time of each node's next eviction, and returns the nodes whose silent gateways should
// be disconnected now. lastHeard holds each node's last heartbeat. Nothing is scheduled while this node has no lease
// (confirmed access data).
func (e evictionSchedule) due(hasLease bool, lastHeard map[string]time.Time, now time.Time) (nodes []string) {
	for node, heardAt := range lastHeard {
		switch next, isScheduled := e[node]; {
		// A zero time means that the gateway announced that it is away. It leaves the queue group by itself.
		case !hasLease || heardAt.IsZero() || now.Sub(heardAt) <= silenceTimeout:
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

	systemConn := g.cfg.View.Config().Conn

	// List the connections on that node that use the same nkey as this gateway. Whole holds the complete lists.
	for _, list := range sys.List(ctx, systemConn, []string{node}, g.nc.Opts.Nkey, g.cfg.Now).Whole {
		for _, conn := range list.Rows {
			if list.Node == node && string(conn.User) == g.nc.Opts.Nkey {
				outcome := sys.Kick(ctx, systemConn, list.Server, conn.CID)
				g.cfg.Log.Warn("disconnecting the silent gateway of another node", "node", node, "outcome", outcome)
			}
		}
	}
}
