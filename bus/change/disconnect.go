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

// hiddenHolders is a placeholder for the services that [lease.View.HiddenLeasesEnd] cannot rule out.
var hiddenHolders = lease.Holder{Instance: "services on a node whose clock differs"}

// DisconnectResult reports which servers confirmed that they have no connection left with rights that a change removed.
type DisconnectResult struct {
	Answered []string // nodes that listed their connections and have none left that must be closed
	Missing  []string // nodes for which this is unknown
}

// closeStaleConnections closes the connections of users that still have a right which a change has just removed. It checks
// every server, and returns res updated with the outcome. res and err are the results of the change; if err is not nil, both
// are returned unchanged.
func (a *Attempt) closeStaleConnections(ctx context.Context, res Result, err error, users ...bus.UserKey) (Result, error) {
	if err != nil {
		return res, err
	}
	a.releaseCaller()
	defer a.holdCaller()
	lists := a.sweepServers(ctx, &res, users)
	toFence := res
	if end, mayExist := a.view.HiddenLeasesEnd(lists); mayExist {
		left := max(0, end.Sub(a.now()))
		a.onWait(hiddenHolders, left)
		if stream.Pause(ctx, left) != nil {
			res.Swept = nil
			res.Elapsed = a.now().Sub(res.started)
			return res, &Unproven{res, []lease.Holder{hiddenHolders}}
		}
		a.sweepServers(ctx, &res, users)
		toFence.Expired = append(slices.Clip(res.Expired), lease.Holder{Service: "membership"}) // a gateway may have been hidden too
	}
	var unfenced []lease.Holder
	if len(res.Swept.Missing) == 0 { // otherwise the change is not confirmed anyway
		unfenced = a.confirmFence(ctx, toFence)
	}
	res.Elapsed = a.now().Sub(res.started)
	if len(unfenced) > 0 {
		return res, &Unproven{res, unfenced}
	}
	return res, nil
}

// sweepServers lists the users' connections on every server, closes the stale ones, and records the outcome in res.
func (a *Attempt) sweepServers(ctx context.Context, res *Result, users []bus.UserKey) sys.ConnectionLists {
	only := bus.UserKey{}
	if len(users) == 1 {
		only = users[0]
	}
	var lists sys.ConnectionLists
	nodes, err := a.servers.nodeNames(ctx, false)
	timeout := sweepTimeoutAfter(res.Proven, nodes)
	if err == nil {
		lists, err = a.servers.listConnections(ctx, only, "", timeout, leafAccountsOf(a.State(), users)...)
	}
	if err != nil {
		a.log.Warn("the list of nodes cannot be read, so old connections may be open", "err", err)
		res.Swept = &DisconnectResult{Missing: []string{bus.UnknownNodes}}
		return lists
	}
	res.Swept = &DisconnectResult{}
	state := a.State()
	affected := make(map[bus.UserKey]bool, len(users))
	for _, k := range users {
		affected[k] = true
	}
	a.servers.closeConnections(ctx, res, lists, timeout, func(c sys.Connection) bool {
		k, err := bus.ParseUserKey(string(c.User))
		if err != nil || !affected[k] {
			return false
		}
		current, _ := a.view.Access(k) // nil if the record cannot be read
		return state.Exceeds(access.ReadSession(c.Tags, c.Start, c.IsSuspended()).StartedEarlier(maxSessionStartDelay), current)
	})
	return lists
}

// leafAccountsOf returns the accounts for which one of the users has, or had, the token of a leaf node.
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
