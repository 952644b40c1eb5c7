package callout

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
)

// This file decides when the connections of a server are listed and checked, which is a sweep, and whether the server may admit
// clients meanwhile. Each node has its own sweeps, so that a dead or slow one delays no other.

const (
	// sweepInterval and minSweepInterval are the longest and shortest time between two sweeps of a node.
	sweepInterval    = 30 * time.Second
	minSweepInterval = time.Second
	peersTimeout     = 2 * time.Second
	// silenceTimeout is the time after which a server that has not answered is silent. It is shorter than the wait of a
	// change's writer, so a server that a revocation reports as not confirmed is silent by then.
	silenceTimeout = 1500 * time.Millisecond
	// answerTimeout is how long a server may take for a ping, or for one page of its list. In a storm of logins that takes seconds,
	// and to start again would only add to its work.
	answerTimeout = lease.MaxLease
	// listTimeout is the limit for all pages together.
	listTimeout = 2 * time.Minute
	// joinListTimeout is how long logins wait for the list of the local server: see SweepLocalServer.
	joinListTimeout = 3 * time.Second
)

// connLister makes the requests of a sweep. They wait until ctx is canceled.
type connLister interface {
	ping(ctx context.Context, node string) bool
	isSameServer(ctx context.Context, node, serverID string) bool
	list(ctx context.Context, node string) sys.ConnectionLists
}

// nodeSweep is the state of one node's sweeps.
type nodeSweep struct {
	isDue, isRunning bool
	isDelegated      bool      // the last sweep was left to the node's own auth service: see delegateSweep
	listedAt         time.Time // when the last list began; zero if the next sweep must not be delegated
	listedServer     string    // ID of the server that returned the last list
	serverFaults
}

// serverFaults is what has gone wrong with a server since its last list.
type serverFaults struct {
	isSilent         bool // a ping or a list has taken silenceTimeout
	isUnreachable    bool // no ping was answered for answerTimeout, so it may have connections of which no event has arrived
	hasForbiddenConn bool // it has not confirmed the kick of a connection that exceeds its user's permissions
}

// stopsLogins reports whether the server must admit nobody until it is swept. A slow kick or a slow list alone is no
// reason: the closed clients would come back, and keep the server slow. It is a pure function.
func (f serverFaults) stopsLogins() bool {
	return f.isUnreachable || (f.isSilent && f.hasForbiddenConn)
}

// Run checks the connections on all servers against current permissions (a sweep), until ctx is canceled. It does so
// periodically, and whenever scheduleSweep requests it. It also enforces the per-user connection limit.
func (e *Enforcer) Run(ctx context.Context) {
	// Check connection limits one user at a time.
	limitChecksDone := make(chan struct{})
	go func() {
		defer close(limitChecksDone)
		for {
			select {
			case user := <-e.limitChecks:
				e.enforceConnLimit(ctx, user)
			case <-ctx.Done():
				return
			}
		}
	}()
	defer func() { <-limitChecksDone }()

	var background sync.WaitGroup
	defer background.Wait()
	background.Go(func() { e.watchAppAccounts(ctx) })

	for ctx.Err() == nil {
		for _, node := range e.takeDueNodes(ctx) {
			background.Go(func() { e.runSweep(ctx, node) })
		}
		select {
		case <-ctx.Done():
		case <-e.wake:
		case <-time.After(min(e.untilNextSweep(), delegationCheckInterval)):
		}
	}
}

func (e *Enforcer) untilNextSweep() time.Duration {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.nextSweep.Sub(e.cfg.Now())
}

// takeDueNodes returns the nodes whose connections are to be checked (swept) now, and marks their sweeps as running. It
// also schedules the next round, and forgets nodes that have left the cluster.
func (e *Enforcer) takeDueNodes(ctx context.Context) (due []string) {
	areAllDue := e.untilNextSweep() <= 0
	if areAllDue {
		e.refreshPeers(ctx)
	}

	e.mu.Lock()
	defer e.unlock()
	if now := e.cfg.Now(); areAllDue {
		e.nextSweep = now.Add(tick.UntilNextTick(now, sweepInterval))
	}

	known := e.knownNodes()
	for node, sweep := range e.sweeps {
		if !sweep.isRunning && !slices.Contains(known, node) { // it was removed from the cluster
			e.setFaults(node, func(faults *serverFaults) { *faults = serverFaults{} })
			e.unsweptNodes.Delete(node)
			delete(e.sweeps, node)
		}
	}

	for _, node := range known {
		sweep := e.sweepState(node)
		mustTakeOver := sweep.isDelegated && !e.mayDelegate(node) // the node's own auth service can no longer be relied on
		sweep.isDue = sweep.isDue || areAllDue || mustTakeOver
		if sweep.isDue && !sweep.isRunning {
			sweep.isDue = false
			sweep.isDelegated = false
			sweep.isRunning = true
			due = append(due, node)
		}
	}
	return due
}

// sweepState returns the state of a node's sweeps, and creates it if necessary. The caller must hold mu.
func (e *Enforcer) sweepState(node string) *nodeSweep {
	if e.sweeps[node] == nil {
		e.sweeps[node] = &nodeSweep{}
	}
	return e.sweeps[node]
}

// scheduleSweep makes the next sweep of all nodes start at t or earlier. The caller must hold mu.
func (e *Enforcer) scheduleSweep(t time.Time) {
	if e.nextSweep.IsZero() || t.Before(e.nextSweep) {
		e.nextSweep = t
		e.wakeUp()
	}
}

// sweepSoon requests a sweep of one node, which is never delegated. The caller must hold mu.
func (e *Enforcer) sweepSoon(node string) {
	sweep := e.sweepState(node)
	sweep.isDue = true
	sweep.listedAt = time.Time{}
	e.wakeUp()
}

func (e *Enforcer) wakeUp() {
	select {
	case e.wake <- struct{}{}:
	default:
	}
}

// runSweep runs one sweep of a node: it waits for the node's server to respond, and then checks its connections against
// current permissions. It may leave that check to the node's own auth service. If the sweep fails, the node stays due
// for another one.
func (e *Enforcer) runSweep(ctx context.Context, node string) {
	earliestNext := time.After(minSweepInterval)
	isSwept := e.awaitServer(ctx, node) && (e.delegateSweep(ctx, node) || e.sweep(ctx, node))

	// Keep a minimum interval between two sweeps of a node.
	select {
	case <-ctx.Done():
	case <-earliestNext:
	}

	e.mu.Lock()
	defer e.unlock()
	e.sweepState(node).isRunning = false
	if !isSwept {
		e.sweepSoon(node)
	}
	e.wakeUp()
}

// awaitServer reports whether a node's server answers a ping within answerTimeout. If not, it marks the server as
// unreachable, which stops its logins.
func (e *Enforcer) awaitServer(ctx context.Context, node string) (responds bool) {
	e.watchForSilence(ctx, node, answerTimeout, func(ctx context.Context) { responds = e.lister.ping(ctx, node) })
	if !responds && ctx.Err() == nil {
		e.mu.Lock()
		defer e.unlock()
		e.setFaults(node, func(faults *serverFaults) { faults.isSilent, faults.isUnreachable = true, true })
	}
	return responds
}

// watchForSilence calls request, which queries a node's server, and waits for it to return. It marks the server as
// silent if that takes longer than silenceTimeout. The request's context expires after timeout.
func (e *Enforcer) watchForSilence(ctx context.Context, node string, timeout time.Duration, request func(context.Context)) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	done := make(chan struct{})
	go func() {
		defer close(done)
		request(ctx)
	}()

	select {
	case <-done:
	case <-time.After(silenceTimeout):
		e.mu.Lock()
		e.setFaults(node, func(faults *serverFaults) { faults.isSilent = true })
		e.unlock() // releases mu, and then logs what setFaults has queued
		<-done
	}
}

// sweep fetches the connection list of a node's server, and closes the connections that current permissions do not
// allow. Normally there are none, unless a connection event or an earlier request to close a connection (a kick) was
// lost. It reports whether the server has confirmed closing all of them.
func (e *Enforcer) sweep(ctx context.Context, node string) bool {
	var lists sys.ConnectionLists
	e.beginListing() // a list may be older than a disconnect event, so track those meanwhile
	e.watchForSilence(ctx, node, listTimeout, func(ctx context.Context) { lists = e.lister.list(ctx, node) })

	e.mu.Lock()
	e.applyLists(lists, "" /* all users */)
	if len(lists.Missing) > 0 {
		e.unlock()
		return false
	}

	// The server has responded, so clear its faults, and wait until it has closed the forbidden connections.
	e.setFaults(node, func(faults *serverFaults) { *faults = serverFaults{} })
	kickResult := e.watchKicks(node)
	e.unlock()
	if result := <-kickResult; result.Unproven { // the server didn't confirm every kick
		return false
	}

	// Let the server admit clients again, unless it has failed meanwhile.
	e.mu.Lock()
	defer e.unlock()
	if !e.sweepState(node).stopsLogins() {
		e.unsweptNodes.Delete(node)
	}
	return true
}

// watchKicks returns a channel that receives the result of the kicks that are pending on a node, once they have
// finished. The caller must hold mu.
func (e *Enforcer) watchKicks(node string) <-chan lease.EnforcementResult {
	done := make(chan lease.EnforcementResult, 1)
	kicks := e.pendingKicks(func(c *connection) bool { return c.id.server.node == node })
	e.afterKicks(kicks, func(r lease.EnforcementResult) { done <- r })
	return done
}

// SweepLocalServer closes the local nats-server's connections that are no longer allowed, and reports whether this
// instance may admit clients again. That requires a lease both before and after. An instance that was cut off from the
// cluster calls it first, because its server kept all connections open in the meantime.
func (e *Enforcer) SweepLocalServer(ctx context.Context) bool {
	e.mu.Lock()
	_, hadLeaseBefore := e.view.Lease()
	if hadLeaseBefore {
		e.checkAllUsers() // starts closing the forbidden connections that are already known
	}
	e.unlock()

	// Ask the server for its connection list, to find forbidden connections that no event has shown.
	//
	// If the list doesn't arrive in time, still succeed if the server is merely busy. Clients that wait to be admitted
	// are what keeps it busy, so admitting them gets the list sooner. isOnlyBusy uses ctx, because listCtx may have
	// expired by then.
	listCtx, cancel := context.WithTimeout(ctx, joinListTimeout)
	defer cancel()
	isSwept := hadLeaseBefore && (e.sweep(listCtx, e.cfg.Node) || e.isOnlyBusy(ctx, e.cfg.Node))

	_, hasLeaseAfter := e.view.Lease()
	return isSwept && hasLeaseAfter
}

// isOnlyBusy reports whether a node's server, although it hasn't listed its connections, responds and has closed every
// connection that is known to be forbidden. It also requests another sweep of the node.
func (e *Enforcer) isOnlyBusy(ctx context.Context, node string) bool {
	responds := e.awaitServer(ctx, node)

	e.mu.Lock()
	e.sweepSoon(node) // the list is still needed
	kickResult := e.watchKicks(node)
	hasForbiddenConn := e.sweepState(node).hasForbiddenConn
	e.unlock()

	if !responds || hasForbiddenConn {
		return false
	}
	result := <-kickResult  // waits for the pending requests to close connections
	return !result.Unproven // the server has confirmed them all
}

// IsSwept reports whether node's server may admit clients. After an outage it may not, until the connections that became
// forbidden meanwhile are closed. Every login asks, so it waits for no lock.
func (e *Enforcer) IsSwept(node string) bool {
	_, isUnswept := e.unsweptNodes.Load(node)
	return !isUnswept
}

// noteUnconfirmedKick requests a sweep of conn's server, which repeats a kick that the server hasn't confirmed. If the
// connection is forbidden, it also records that as a fault of the server. The caller must hold mu.
func (e *Enforcer) noteUnconfirmedKick(conn *connection) {
	node := conn.id.server.node
	e.sweepSoon(node)
	if current, _ := e.view.Access(conn.owner.key); e.view.State().Exceeds(conn.Session, current) {
		e.setFaults(node, func(faults *serverFaults) { faults.hasForbiddenConn = true })
	}
}

// setFaults applies update to the recorded faults of a node's server, and stops the server's logins if the new faults
// require that. Only a sweep lets them resume. It also logs when the server falls silent or recovers. The caller must
// hold mu.
func (e *Enforcer) setFaults(node string, update func(*serverFaults)) {
	faults := &e.sweepState(node).serverFaults
	wasSilent := faults.isSilent
	update(faults)
	if faults.stopsLogins() {
		e.unsweptNodes.Store(node, true) // the node admits no clients while it is in this set
	}

	switch {
	case faults.isSilent && !wasSilent:
		for _, srv := range e.table.servers { // its connections are unknown, and must not count as closed
			srv.unresponsive = srv.unresponsive || srv.node == node
		}
		e.cfg.Metrics.unresponsiveServers.Inc()
		e.afterUnlock = append(e.afterUnlock, func() { e.cfg.Log.Warn("a server does not list its connections", "server", node) })
	case wasSilent && !faults.isSilent:
		e.cfg.Metrics.unresponsiveServers.Dec()
		e.afterUnlock = append(e.afterUnlock, func() { e.cfg.Log.Info("a server lists its connections again", "server", node) })
	}
}

// SilentServers returns the sorted names of the nodes whose servers currently fail to list their connections.
func (e *Enforcer) SilentServers() (nodes []string) {
	e.mu.Lock()
	defer e.mu.Unlock()

	for node, sweep := range e.sweeps {
		if sweep.isSilent {
			nodes = append(nodes, node)
		}
	}
	slices.Sort(nodes)
	return nodes
}

// knownNodes returns the names of the nodes that must list their connections. The caller must hold mu.
func (e *Enforcer) knownNodes() []string {
	nodes := map[string]bool{e.cfg.Node: true} // after a start without a quorum, no other node is known
	for _, peer := range e.peers {
		nodes[peer] = true
	}
	for _, s := range e.table.servers {
		nodes[s.node] = true
	}
	return slices.Sorted(maps.Keys(nodes))
}

// refreshPeers updates the list of cluster nodes, which are the nodes that store the KV buckets. Each is expected to
// list its connections, even if it has never sent an event.
func (e *Enforcer) refreshPeers(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, peersTimeout)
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
