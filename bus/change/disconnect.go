package change

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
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

// closeStaleConnections checks every server, and closes the users' connections that still have a permission which a
// change has just removed. res and err are the results of that change. If err is not nil, both are returned unchanged.
// Otherwise it returns res updated with the outcome, and an *Unproven error if it couldn't wait for every service.
func (a *Attempt) closeStaleConnections(ctx context.Context, res Result, err error, users ...bus.UserKey) (Result, error) {
	if err != nil {
		return res, err
	}

	// The change is already stored, so don't delay changes to the caller's access during the slow steps below.
	a.releaseCaller()
	defer a.holdCaller()
	lists := a.sweepServers(ctx, &res, users)
	fenceInput := res // the input for confirmFence below

	// A service may decide from its cached access records while it holds a lease, and the change has waited for all
	// known leases. But the servers' responses show their clocks, and a clock that differs may have hidden a lease.
	// Wait until any such lease has expired, and check the servers again.
	if leasesEnd, mayExist := a.view.HiddenLeasesEnd(lists); mayExist {
		remaining := max(0, leasesEnd.Sub(a.now()))
		a.onWait(hiddenHolders, remaining)
		if stream.Pause(ctx, remaining) != nil {
			res.Swept = nil
			res.Elapsed = a.now().Sub(res.started)
			return res, &Unproven{res, []lease.Holder{hiddenHolders}}
		}

		a.sweepServers(ctx, &res, users)

		// The hidden service may be a JetStream gateway, which is part of the membership service. Add a placeholder to
		// the services that didn't acknowledge the change, so that confirmFence assumes that a gateway missed it.
		fenceInput.Expired = append(slices.Clip(res.Expired), lease.Holder{Service: "membership"})
	}

	// Make sure that the consumers of durable rooms have stopped delivering to removed users ("fencing").
	var unfenced []lease.Holder
	if len(res.Swept.Missing) == 0 { // if a server didn't respond, the change is not confirmed anyway
		unfenced = a.confirmFence(ctx, fenceInput)
	}

	res.Elapsed = a.now().Sub(res.started)
	if len(unfenced) > 0 {
		return res, &Unproven{res, unfenced}
	}
	return res, nil
}

// sweepServers lists the users' connections on every server, closes those with permissions that the user no longer has,
// and records the outcome in res. It returns the servers' lists.
func (a *Attempt) sweepServers(ctx context.Context, res *Result, users []bus.UserKey) sys.ConnectionLists {
	// The servers can filter by only one user. The zero key lists the connections of all users.
	userFilter := bus.UserKey{}
	if len(users) == 1 {
		userFilter = users[0]
	}

	var lists sys.ConnectionLists
	nodes, err := a.servers.nodeNames(ctx, false /* skipCache */)
	timeout := sweepTimeoutAfter(res.Proven, nodes) // longer if the services' acknowledgements show that every server is running
	if err == nil {
		lists, err = a.servers.listConnections(ctx, userFilter, "" /* all nodes */, timeout, leafAccountsOf(a.State(), users)...)
	}
	if err != nil {
		a.log.Warn("the list of nodes cannot be read, so old connections may be open", "err", err)
		res.Swept = &DisconnectResult{Missing: []string{bus.UnknownNodes}}
		return lists
	}

	// res.Swept collects the outcome. Close each connection of these users that has more permissions than the user has
	// now.
	res.Swept = &DisconnectResult{}
	state := a.State()
	affected := make(map[bus.UserKey]bool, len(users))
	for _, user := range users {
		affected[user] = true
	}

	a.servers.closeConnections(ctx, res, lists, timeout, func(c sys.Connection) bool {
		connUser, err := bus.ParseUserKey(string(c.User))
		if err != nil || !affected[connUser] {
			return false
		}
		current, _ := a.view.Access(connUser) // nil if the record cannot be read

		// The connection may have been authorized some time before it was established, so assume the earlier time.
		return state.Exceeds(access.ReadSession(c.Tags, c.Start, c.IsSuspended()).StartedEarlier(maxSessionStartDelay), current)
	})
	return lists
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
