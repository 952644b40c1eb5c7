package callout

import (
	"context"
	"slices"
	"time"

	"unibus.internal/internal/control/lease"
)

// This file decides when a routine sweep of another node is left to that node's own auth service, because listing thousands of
// connections is expensive. Every instance still follows the events of all servers, and closes connections on all of them.

const (
	// maxListAge limits how long this instance goes without a node's list. It covers events that were lost without any sign of
	// trouble, and an auth service that keeps its lease but fails to sweep.
	maxListAge = 5 * time.Minute
	// delegationCheckInterval is how often a delegated sweep is reconsidered. A service that has just died still appears to hold
	// its lease, so the sweep that was left to it may never have happened.
	delegationCheckInterval = 2 * time.Second
)

// delegateSweep reports whether the periodic check (sweep) of a node's connections can be left to that node's own auth
// service, and records the decision. If it returns false, the caller must list the connections itself.
func (e *Enforcer) delegateSweep(ctx context.Context, node string) bool {
	e.mu.Lock()
	sweep := e.sweepState(node)
	mayDelegate, lastListedServerID := e.mayDelegate(node), sweep.listedServer
	e.mu.Unlock()

	// Don't delegate if the server has restarted since the last list. A crashed server has sent no disconnect events,
	// so requests to close its former connections could never be confirmed.
	ctx, cancel := context.WithTimeout(ctx, silenceTimeout)
	defer cancel()
	isDelegated := mayDelegate && e.lister.isSameServer(ctx, node, lastListedServerID)

	e.mu.Lock()
	defer e.mu.Unlock()
	sweep.isDelegated = isDelegated
	if !isDelegated {
		sweep.listedAt = e.cfg.Now() // the caller is about to list the connections
	}
	return isDelegated
}

// mayDelegate reports whether this instance can leave the check of node's connections to that node's own auth service.
// It can if node isn't the local one, its connections were listed recently, there is no sign of trouble, and its auth
// service has a lease. The caller must hold mu.
func (e *Enforcer) mayDelegate(node string) bool {
	sweep := e.sweepState(node)
	isListOld := e.cfg.Now().Sub(sweep.listedAt).Abs() >= maxListAge
	hasFaults := sweep.serverFaults != serverFaults{} // for example, the server didn't answer a ping

	switch {
	case node == e.cfg.Node || isListOld:
		return false
	case hasFaults || !e.IsSwept(node):
		// The server has had trouble, or may admit nobody until its connections are checked. Only listing them here
		// clears either state.
		return false
	case e.table.connLimiter != nil && e.table.connLimiter.WasFullSince(sweep.listedAt):
		// A login has hit a connection limit, and a lost disconnect event may be the cause.
		return false
	}

	// The node's auth service must have a lease.
	return slices.ContainsFunc(e.view.Holders(), func(holder lease.Holder) bool {
		return holder.Service == "authcallout" && holder.Node == node
	})
}
