// Package partition disconnects users from a node that has lost its routes, so that they reconnect to the other two nodes.
// Clients wouldn't move on their own, because the isolated server still answers their pings.
//
// An isolated node can't accept logins, so disconnected clients can't come back to it. Connections are therefore closed only
// if both other nodes are known to be serving. Otherwise, the clients stay connected and can still reach each other.
package partition

import (
	"context"
	"log/slog"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
)

const (
	checkInterval = time.Second
	// leaseGrace is how long the node must be without a lease. If all nodes have lost contact with each other, the
	// others still report themselves healthy until their own leases expire.
	leaseGrace = lease.MaxLease
	// routeGrace is how long the server must have no routes although the other nodes are reachable and serving. It gives the
	// server time to reconnect after it has dropped a congested route, or after a network partition has ended.
	routeGrace = 5 * time.Second
	// serverTimeout limits each request to the local server.
	serverTimeout = 5 * time.Second
)

// Config configures Watch.
type Config struct {
	Node    string
	Conn    *nats.Conn // connection to account CTRL
	Monitor *sys.Monitor
	Lease   func() (until time.Time, held bool)
	// PeersAreServing reports whether two other nodes say over HTTPS that they are serving.
	PeersAreServing func(context.Context) bool
	Log             *slog.Logger
	Now             func() time.Time
}

// Watch disconnects this node's users while it is cut off from the other nodes and those are still serving. It runs
// until ctx is canceled. It makes no requests while the node has a lease, which is a recent confirmation from a quorum.
func Watch(ctx context.Context, cfg Config) {
	var current outage
	for ctx.Err() == nil {
		// Each check is made only if the previous one suggests trouble: no lease, no route to another server, and peers
		// that still serve.
		_, hasLease := cfg.Lease()
		lacksRoutes := !hasLease && hasNoRoute(ctx, cfg.Monitor)
		current.observe(!hasLease, lacksRoutes && cfg.PeersAreServing(ctx), cfg.Now())
		if current.isCutOff(cfg.Now()) {
			closeUsers(ctx, cfg)
		}

		select {
		case <-ctx.Done():
		case <-tick.NextTick(time.Now(), checkInterval):
		}
	}
}

// hasNoRoute reports whether the local server says that it has no routes. It returns false if the server doesn't
// respond.
func hasNoRoute(ctx context.Context, server *sys.Monitor) bool {
	ctx, cancel := context.WithTimeout(ctx, serverTimeout)
	defer cancel()
	list, err := server.Routez(ctx)
	return err == nil && len(list.Routes) == 0
}

// outage tracks how long the node has been without a lease, and without routes.
type outage struct{ noLease, noRoute streak }

func (o *outage) observe(lacksLease, lacksRoutes bool, now time.Time) {
	o.noLease.observe(lacksLease, now)
	o.noRoute.observe(lacksRoutes, now)
}

func (o *outage) isCutOff(now time.Time) bool {
	return o.noLease.hasLasted(leaseGrace, now) && o.noRoute.hasLasted(routeGrace, now)
}

// streak is the time since which a condition has held at each check.
type streak struct{ since time.Time }

func (s *streak) observe(holds bool, now time.Time) {
	switch {
	case !holds:
		s.since = time.Time{}
	case s.since.IsZero():
		s.since = now
	}
}

func (s *streak) hasLasted(d time.Duration, now time.Time) bool {
	return !s.since.IsZero() && now.Sub(s.since) >= d
}
