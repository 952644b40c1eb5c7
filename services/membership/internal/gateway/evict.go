package gateway

import (
	"context"
	"time"

	"unibus.internal/bus/sys"
)

// This file closes the connection of a gateway that hangs. Until its server notices that, which takes a minute, it
// would stay in the queue group, and swallow its share of the requests that the others have taken over.

const (
	// evictionDelay follows a takeover. A gateway that has been paused itself reads the heartbeats that it has missed meanwhile.
	evictionDelay = heartbeatInterval
	// evictionInterval is the time between two attempts while a node stays silent.
	evictionInterval = 5 * time.Second
	evictionTimeout  = 2 * time.Second
)

// evictions has, for each silent node, when its gateway's connection is to be closed next.
type evictions map[string]time.Time

// due returns the nodes whose gateways are to be disconnected now. One that has announced its absence is not: it has a
// zero time in lastHeard, and leaves the queue group by itself.
func (e evictions) due(hasLease bool, lastHeard map[string]time.Time, now time.Time) (nodes []string) {
	for node, at := range lastHeard {
		switch next, isScheduled := e[node]; {
		case !hasLease || at.IsZero() || now.Sub(at) <= silenceTimeout:
			delete(e, node)
		case !isScheduled:
			e[node] = now.Add(evictionDelay)
		case !now.Before(next):
			e[node], nodes = now.Add(evictionInterval), append(nodes, node)
		}
	}
	return nodes
}

// evict closes the connections that have the gateways' key on a node. A gateway that wakes up connects again.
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
