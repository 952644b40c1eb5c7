package change

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
)

// This file closes connections after a change that removes access. Once no service decides on the old state,
// connections from before the change may still be open. The auth services close them. The writer of the change then
// checks every server, and closes any that remain.

// maxSessionStartDelay is the longest time after a change at which a connection that was authorized before the change can
// still be established.
const maxSessionStartDelay = lease.MaxLease + lease.ProofMargin

// hiddenHolders is a placeholder for the services whose leases a wrong clock may have hidden from the View. See
// [lease.View.HiddenLeasesEnd].
var hiddenHolders = lease.Holder{Instance: "services on a node whose clock differs"}

// DisconnectResult reports which servers confirmed that they have no connection left with permissions that a change
// removed.
type DisconnectResult struct {
	Answered []string // nodes that listed their connections and have none left that must be closed
	Missing  []string // nodes for which this is unknown
}

// closeStaleConnections is the last step of a change that takes access away. It checks every server, and closes the
// users' connections that still have a removed permission. It also makes sure that room consumers have stopped
// delivering to those users.
//
// res and err are the results of the change. If err is not nil, both are returned unchanged. Otherwise it returns res
// updated with the outcome, and an *Unproven error if it couldn't wait for every service.
func (a *Attempt) closeStaleConnections(ctx context.Context, res Result, err error, users ...bus.UserKey) (Result, error) {
	return a.closeStaleConnectionsAnd(ctx, res, err, users, func(access.Session) bool { return false })
}

// closeStaleConnectionsAnd does the work of closeStaleConnections, and also closes those of the users' connections for
// which alsoClose returns true.
func (a *Attempt) closeStaleConnectionsAnd(
	ctx context.Context, res Result, err error, users []bus.UserKey, alsoClose func(access.Session) bool,
) (Result, error) {
	if err != nil {
		return res, err
	}

	// While a change is being decided, any revocation of its caller has to wait. This change is stored already, so lift
	// that hold during the slow steps below.
	a.releaseCaller()
	defer a.holdCaller()

	// Close the connections.
	lists := a.sweepServers(ctx, &res, users, alsoClose)
	resForFence := res

	// A service may keep admitting users from its cached records until its lease expires, so the change has waited for
	// all leases that seemed valid. But leases are judged by timestamps, and a wrong clock can make a valid one look
	// expired. If the servers' responses show differing clocks, wait until any overlooked lease is over, and sweep
	// again.
	if leasesEnd, mayExist := a.view.HiddenLeasesEnd(lists); mayExist {
		remaining := max(0, leasesEnd.Sub(a.now()))
		a.onWait(hiddenHolders, remaining)
		if tick.Pause(ctx, remaining) != nil {
			res.Swept = nil // the first sweep can't be relied on
			res.Elapsed = a.now().Sub(res.started)
			return res, &Unproven{res, []lease.Holder{hiddenHolders}}
		}

		a.sweepServers(ctx, &res, users, alsoClose)

		// The overlooked lease could belong to a membership service, which would then have missed the change.
		// confirmFence acts only if such a service is known to have missed it, so list a placeholder as unresponsive
		// (Expired). Use the copy, to keep it out of the result.
		resForFence.Expired = append(slices.Clip(res.Expired), lease.Holder{Service: "membership"})
	}

	// Make sure that the consumers of durable rooms have stopped delivering to removed users ("fencing").
	var unfenced []lease.Holder
	if len(res.Swept.Missing) == 0 { // if a server didn't respond, the change is not confirmed anyway
		unfenced = a.confirmFence(ctx, resForFence)
	}

	res.Elapsed = a.now().Sub(res.started)
	if len(unfenced) > 0 {
		return res, &Unproven{res, unfenced}
	}
	return res, nil
}

// sweepServers lists the users' connections on every server, and closes those with permissions that the user no longer
// has, or that alsoClose selects. It records the outcome in res.Swept, and returns the servers' lists.
func (a *Attempt) sweepServers(ctx context.Context, res *Result, users []bus.UserKey, alsoClose func(access.Session) bool) sys.ConnectionLists {
	lists, timeout, err := a.listForSweep(ctx, users, res.Proven)
	if err != nil {
		a.log.Warn("the list of nodes cannot be read, so old connections may be open", "err", err)
		res.Swept = &DisconnectResult{Missing: []string{bus.UnknownNodes}}
		return lists
	}

	// Close each connection for which the callback returns true.
	res.Swept = &DisconnectResult{}
	state := a.State()
	affected := make(map[bus.UserKey]bool, len(users))
	for _, user := range users {
		affected[user] = true
	}

	a.servers.closeConnections(ctx, res, lists, timeout, func(conn sys.Connection) bool {
		connUser, err := bus.ParseUserKey(string(conn.User))
		if err != nil || !affected[connUser] {
			return false
		}
		currentAccess, _ := a.view.Access(connUser) // nil if the record cannot be read

		// Compare the permissions that the connection got at login, which are recorded in its tags, with the user's
		// current access. A connection is authorized a little before it starts, so backdate its session by the longest
		// such delay.
		session := access.ReadSession(conn.Tags, conn.Start, conn.IsSuspended()).StartedEarlier(maxSessionStartDelay)
		return state.Exceeds(session, currentAccess) || alsoClose(session)
	})
	return lists
}

// listForSweep asks every server for the connections of users, and possibly of others. It also returns how long to wait
// for a server, which depends on the acknowledgements of the change in proven.
func (a *Attempt) listForSweep(ctx context.Context, users []bus.UserKey, proven lease.Proven) (sys.ConnectionLists, time.Duration, error) {
	nodes, err := a.servers.nodeNames(ctx)
	if err != nil {
		return sys.ConnectionLists{}, 0, err
	}

	// The servers can filter by only one user. The zero key lists the connections of all users.
	userFilter := bus.UserKey{}
	if len(users) == 1 {
		userFilter = users[0]
	}

	// Wait longer if the acknowledgements show that every server is up, because a slow server is then busy rather than
	// dead.
	timeout := chooseSweepTimeout(proven, nodes)
	lists, err := a.servers.listConnections(ctx, userFilter, "" /* all nodes */, timeout, leafAccountsOf(a.State(), users)...)
	return lists, timeout, err
}

// leafAccountsOf returns the application accounts for which one of the users has, or had, a login token for a leaf
// node.
func leafAccountsOf(state access.State, users []bus.UserKey) (accounts []bus.AppAccount) {
	for _, k := range users {
		u, _, _ := state.User(k)
		for _, t := range u.LoginTokens() {
			if t.Leaf && !slices.Contains(accounts, t.Account) {
				accounts = append(accounts, t.Account)
			}
		}
	}
	return accounts
}
