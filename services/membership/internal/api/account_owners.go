package api

import (
	"cmp"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// This file has what the routes for account owners share. The API decides who may call a route, and which users and
// objects the caller can find. The Store decides what an owner may change, and package admin removes everything about
// other accounts from the results.

// ownerNote is part of the descriptions of the routes that owners may call.
const ownerNote = "Available to admins and the account's owners. "

// userInAccountTarget returns the target of a request that concerns one user, and only in the given account.
func (c *caller) userInAccountTarget(name apibody.UserName, account bus.AppAccount) target {
	t := c.accountTarget(account)
	u, _ := c.findTeammate(name, account)
	t.user = cmp.Or(u.Key, c.lookupUserKey(name, ""))
	return t
}

// anyOwnerTarget returns the target of a request that names no account, and that the owner of any account may send.
func (c *caller) anyOwnerTarget() target {
	if len(c.accountsWith(owner)) == 0 {
		return target{}
	}
	return target{standing: owner}
}

// findGrantee looks up a user whose access to account is to be set. An owner finds the active users who aren't confined to
// another account, and their own teammates. Any other user is reported as not found, exactly like an unknown one.
func (c *caller) findGrantee(name apibody.UserName, account bus.AppAccount) (record.User, error) {
	if c.isAdmin() {
		return c.findUser(name, "")
	}

	u, _, err := c.state.Find(string(name))
	if err != nil || !access.IsKnownToOwner(c.state, c.key, u) {
		return record.User{}, bus.E(bus.NotFound, "no user %s who can be given access to account %s", name, account).
			WithHint("to invite a new user: unibusctl invite create %s-NAME --account %s", account, account)
	}
	return u, nil
}

// resolveTeammate replaces the username in the path with the key of that user of account.
func (p *userPath) resolveTeammate(c *caller, account bus.AppAccount) error {
	u, err := c.findTeammate(p.User, account)
	p.User = apibody.UserName(u.Key.NKey())
	return err
}

// checkClientKnowsOwners returns an error if the caller's client doesn't know about account owners, and the cluster has
// something that they control. invites are all of the cluster's invites.
//
// Such a client's `apply --prune` would suspend every team's services, which ends their tokens for good. Its requests
// don't show that it is pruning, but it lists the invites before each apply and export, and before no revocation.
func (c *caller) checkClientKnowsOwners(invites []bus.InviteInfo) error {
	isOpenHomeInvite := func(i bus.InviteInfo) bool {
		return i.Home != "" && i.Status == bus.InviteOpen && c.state.Now.Before(i.ExpiresAt)
	}
	if c.knowsOwners || (!access.UsesOwners(c.state) && !slices.ContainsFunc(invites, isOpenHomeInvite)) {
		return nil
	}
	return bus.E(bus.Conflict, "this client is too old for a cluster with account owners, and could remove the users and access that they manage").
		WithHint("upgrade the client; if you wrote your own HTTP client, send the header %s: %s", protocol.FeaturesHeader, protocol.OwnersFeature)
}
