package callout

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/sys"
)

const (
	// sweepInterval and minSweepInterval are the longest and shortest time between two sweeps. A sweep fetches the
	// servers' connection lists and checks every connection against its user's current access.
	sweepInterval     = 30 * time.Second
	minSweepInterval  = time.Second
	sweepTimeout      = 2 * time.Second
	limitCheckTimeout = 250 * time.Millisecond
	// connEventTimeout is how long to wait for the connect event of a connection found in a server's list before
	// treating the event as lost. It is measured from the listing, not from the connection's start, because the login
	// may have been slow.
	connEventTimeout = 3 * time.Second
)

// Run checks the connections on all servers against current permissions until ctx ends. It does so periodically, and
// whenever scheduleSweep requests it. It also enforces the per-user connection limit.
func (e *Enforcer) Run(ctx context.Context) {
	capping := make(chan struct{})
	go func() {
		defer close(capping)
		for {
			select {
			case u := <-e.limitChecks:
				e.enforceConnLimit(ctx, u)
			case <-ctx.Done():
				return
			}
		}
	}()
	defer func() { <-capping }()
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() { e.renewAtNewLevel(ctx) })
	watching.Go(func() { e.watchApps(ctx) })
	for {
		e.mu.Lock()
		wait := e.nextSweep.Sub(e.cfg.Now())
		silent := slices.Sorted(maps.Keys(e.unresponsiveNodes))
		e.mu.Unlock()
		sweep := wait <= minSweepInterval || len(silent) == 0
		if !sweep {
			wait = minSweepInterval
		}
		timer := time.NewTimer(wait)
		select {
		case <-ctx.Done():
			timer.Stop()
			return
		case <-e.wake:
			timer.Stop()
		case <-timer.C:
			if sweep || e.anyNodeResponds(ctx, silent) {
				e.sweep(ctx)
			}
		}
	}
}

// anyNodeResponds reports whether one of the unresponsive nodes responds again. Its server may still have connections that
// must be closed.
func (e *Enforcer) anyNodeResponds(ctx context.Context, nodes []string) bool {
	ctx, cancel := context.WithTimeout(ctx, minSweepInterval/2)
	defer cancel()
	return sys.AnyResponds(ctx, e.cfg.Control, nodes)
}

// scheduleSweep makes the next sweep start at t or earlier. The caller must hold mu.
func (e *Enforcer) scheduleSweep(t time.Time) {
	if !e.nextSweep.IsZero() && !t.Before(e.nextSweep) {
		return
	}
	e.nextSweep = t
	select {
	case e.wake <- struct{}{}:
	default:
	}
}

// sweep fetches the connection lists of all servers and closes the connections that current permissions do not allow.
// It finds such connections only if a connection event was lost.
func (e *Enforcer) sweep(ctx context.Context) {
	e.mu.Lock()
	now := e.cfg.Now()
	e.nextSweep = now.Add(bus.UntilNextTick(now, sweepInterval))
	e.isSweeping = true
	e.mu.Unlock()
	e.refreshPeers(ctx)
	lists := e.listConnections(ctx, "", sweepTimeout)
	e.mu.Lock()
	defer e.unlock()
	e.applyLists(lists, "")
	e.setUnresponsiveNodes(lists.Missing)
	e.isSweeping = false
	e.sweptAt = e.cfg.Now()
}

// SweepLocalServer fetches the connection list of the local nats-server and closes the connections that current
// permissions do not allow. It reports whether the server confirmed closing all of them. An instance that was cut off
// from the cluster calls it before admitting clients again, because its server kept all connections open in the
// meantime.
func (e *Enforcer) SweepLocalServer(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, kickTimeout)
	defer cancel()
	e.beginListing()
	lists := sys.List(ctx, e.cfg.Control, []string{e.cfg.Node}, "", e.cfg.Now)
	done := make(chan lease.EnforcementResult, 1)
	e.mu.Lock()
	if _, held := e.view.Lease(); !held {
		lists.Missing = append(lists.Missing, e.cfg.Node) // the lease has ended again
	} else {
		e.checkAllUsers()
	}
	e.applyLists(lists, "")
	e.afterKicks(e.pendingKicks(func(c *connection) bool { return c.id.server.node == e.cfg.Node }), func(w lease.EnforcementResult) { done <- w })
	e.unlock()
	if len(lists.Missing) > 0 {
		return false
	}
	select {
	case w := <-done:
		return !w.Unproven
	case <-ctx.Done():
		return false
	}
}

// IsSwept reports whether the connections on node's server have been checked since that server was last unresponsive.
// If not, it schedules a check. The Service admits no client on that server until then, because connections that became
// forbidden during the outage must be closed first.
func (e *Enforcer) IsSwept(node string) bool {
	e.mu.Lock()
	defer e.unlock()
	silent := e.unresponsiveNodes[node]
	for _, s := range e.table.servers {
		silent = silent || (s.unresponsive && s.node == node)
	}
	isUnconfirmed := func(c *connection) bool { return c.id.server.node == node && c.closeUnconfirmed } // a kick that the server has not confirmed
	silent = silent || e.pendingKicks(isUnconfirmed) != nil
	// An overloaded server is silent too. If each login at that server caused a sweep, the sweeps would follow each other without
	// a pause, and keep it overloaded. An extra sweep right after a successful one could even find the server silent again.
	if silent && !e.isSweeping {
		e.scheduleSweep(e.sweptAt.Add(minSweepInterval))
	}
	return !silent
}

// setUnresponsiveNodes records which nodes did not respond. Their connections are unknown, and must not count as closed.
func (e *Enforcer) setUnresponsiveNodes(missing []string) {
	current := map[string]bool{}
	for _, n := range missing {
		current[n] = true
		if !e.unresponsiveNodes[n] {
			e.afterUnlock = append(e.afterUnlock, func() { e.cfg.Log.Warn("a server does not list its connections", "server", n) })
		}
	}
	for n := range e.unresponsiveNodes {
		if !current[n] {
			e.afterUnlock = append(e.afterUnlock, func() { e.cfg.Log.Info("a server lists its connections again", "server", n) })
		}
	}
	for _, s := range e.table.servers {
		if current[s.node] {
			s.unresponsive = true
		}
	}
	e.unresponsiveNodes = current
	e.cfg.Metrics.unresponsiveServers.Set(float64(len(current)))
}

// applyLists updates the table from the servers' connection lists. Call it once after each beginListing.
func (e *Enforcer) applyLists(l sys.ConnectionLists, only string) {
	for _, list := range l.Whole {
		e.applyServerList(list, l.Began, only)
	}
	e.pendingLists--
	if e.pendingLists == 0 {
		e.closedWhileListing = nil
	}
}

// applyServerList updates the connection table from one server's connection list, and closes the connections that are
// not allowed. If only is not empty, the list covers just the user with that nkey.
func (e *Enforcer) applyServerList(l *sys.Listing, began time.Time, only string) {
	s, _ := e.table.ensureServer([]byte(l.Server), []byte(l.Node))
	if only == "" { // otherwise another user may have a connection there that must be closed: see IsSwept
		s.unresponsive = false
	}
	for _, old := range e.table.servers {
		if old.node == s.node && old != s { // an earlier run of the same server
			e.removeServer(old)
		}
	}
	listed := make(map[uint64]bool, len(l.Rows))
	for _, row := range l.Rows {
		listed[row.CID] = true
		id := connID{s, row.CID}
		if e.closedWhileListing[id] || e.serviceKeys[string(row.User)] {
			continue
		}
		if c := e.table.byID[id]; c != nil && c.owner.nkey == string(row.User) {
			e.recheckConn(c)
			e.scheduleLimitCheck(c.owner)
		} else if c := e.handleConnect(s, row, "sweep"); c.kick != nil && c.Revision != 0 { // without tags it may never have had the lost right
			e.awaitingEvent[c.id] = true
			time.AfterFunc(connEventTimeout, func() { e.reportMissedEvent(c) })
		}
	}
	for _, c := range e.table.connsOnServer(s, only) {
		if !listed[c.id.cid] && c.firstSeen.Before(began) {
			e.handleDisconnect(c.id)
		}
	}
}

// recheckConn checks an already known connection that appears in a server's list against the user's current access. If
// the server was unreachable, the client may have missed a request to reconnect. checkUser repeats such a request if it
// was about new permissions; the renewal timer repeats any other.
func (e *Enforcer) recheckConn(c *connection) {
	if c.kick != nil {
		return
	}
	a, _ := e.view.Access(c.owner.key)
	exceeds := func() bool { return e.view.State().Exceeds(c.Session, a) }
	if _, held := e.view.Lease(); !held {
		// A server that returns from a partition forces an election, which can end all leases. Repeating a kick needs none.
		if c.closeUnconfirmed && e.view.Complete() && exceeds() {
			e.kick(c, "narrowed")
		}
		return
	}
	if c.closeUnconfirmed && !exceeds() {
		c.closeUnconfirmed = false
		c.hintedAccess = nil
		if c.renewTimer != nil {
			c.renewTimer.Stop()
			e.scheduleRenewal(c)
		}
	}
	e.checkUser(c.owner, "narrowed")
}

// reportMissedEvent logs and counts a forbidden connection that was found only in a server's connection list. It does
// nothing if the connection's connect event has arrived in the meantime.
func (e *Enforcer) reportMissedEvent(c *connection) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if !e.awaitingEvent[c.id] {
		return
	}
	delete(e.awaitingEvent, c.id)
	e.cfg.Metrics.sweepFindings.Inc()
	e.cfg.Log.Error("a sweep found a forbidden connection", "key", truncateForLog(c.owner.nkey), "server",
		c.id.server.node, "client", c.id.cid, "host", c.host)
}

// removeServer removes a server that has ended, with its connections.
func (e *Enforcer) removeServer(s *server) {
	for _, c := range e.table.connsOnServer(s, "") {
		e.handleDisconnect(c.id)
	}
	delete(e.table.servers, s.id)
}

// listConnections fetches the connection lists of the servers, for one user or, if user is empty, for all. It waits up
// to timeout for every cluster node and every server in the connection table.
func (e *Enforcer) listConnections(ctx context.Context, user string, timeout time.Duration) sys.ConnectionLists {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return sys.List(ctx, e.cfg.Control, e.beginListing(), user, e.cfg.Now)
}

// beginListing marks the start of a fetch of connection lists, and returns the nodes that must respond. Until
// applyLists is called, the Enforcer remembers each closed connection, because a list may be older than the disconnect
// event.
func (e *Enforcer) beginListing() []string {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.pendingLists++
	if e.closedWhileListing == nil {
		e.closedWhileListing = map[connID]bool{}
	}
	nodes := map[string]bool{e.cfg.Node: true} // after a start without a quorum, no other node is known
	for _, n := range e.peers {
		nodes[n] = true
	}
	for _, s := range e.table.servers {
		nodes[s.node] = true
	}
	return slices.Sorted(maps.Keys(nodes))
}

// refreshPeers updates the list of cluster nodes, which are the nodes that store the KV buckets. Each is expected to
// list its connections, even if it has never sent an event.
func (e *Enforcer) refreshPeers(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, sweepTimeout)
	defer cancel()
	peers, err := e.cfg.Peers(ctx)
	if err != nil {
		e.cfg.Log.Warn("the list of nodes could not be updated, so the old one stays in use", "err", err)
		return
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.peers = peers
}
