package api

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/audit"
)

// standing is what a user's grant lets them do with an application account in the API. Each value includes the ones
// before it. Admins and auditors have their powers through their role instead.
type standing int

const (
	outsider standing = iota // no access, or access to some subjects only
	viewer                   // full or read-only access
	owner
)

// standingIn returns the caller's standing in an application account. Nobody has one in the account "".
func (c *caller) standingIn(account bus.AppAccount) standing {
	switch {
	case access.Owns(c.state, c.key, account):
		return owner
	case access.Views(c.state, c.key, account):
		return viewer
	}
	return outsider
}

// accountTarget returns the target of a request that concerns nothing but the given application account. Only requests
// whose handlers stay within that account may use it, because it opens their action to the account's viewers or owners.
func (c *caller) accountTarget(account bus.AppAccount) target {
	return target{account: account, standing: c.standingIn(account)}
}

// accountsWith returns the application accounts in which the caller is at least a viewer or an owner, sorted by name.
func (c *caller) accountsWith(least standing) []bus.AppAccount {
	if least == owner {
		return access.OwnedAccounts(c.state, c.key)
	}
	return access.ViewedAccounts(c.state, c.key)
}

// standingNeeded lists the actions that are open to an account's viewers or owners, in requests that have an
// accountTarget.
var standingNeeded = map[action]standing{
	appStatsList: viewer, loginList: viewer, connectionList: viewer, userAccess: viewer,

	audit.AccountGrant: owner, grantPreview: owner, audit.AccountRevoke: owner, serviceCreate: owner,
	audit.InviteCreate: owner, inviteList: owner, audit.InviteWithdraw: owner,
	audit.TokenCreate: owner, audit.TokenRotate: owner, audit.TokenRevoke: owner,
	audit.WorkloadSet: owner, audit.WorkloadRevoke: owner, workloadTest: owner, issuerList: owner,
	audit.ConnectionKick: owner, auditList: owner,
}

// isAllowedByStanding reports whether the caller's standing in the target's account is enough for act.
func (t target) isAllowedByStanding(act action) bool {
	needed, isOpen := standingNeeded[act]
	return isOpen && t.standing >= needed
}

// explainDenial returns the error for a caller whose role doesn't allow act. That is denial, unless a standing in the
// target's account would have allowed it.
func (t target) explainDenial(act action, denial error) error {
	switch {
	case t.notFound != nil:
		return t.notFound
	case t.account != "" && standingNeeded[act] == owner:
		return bus.E(bus.Forbidden, "only an admin or an owner of account %s may do this", t.account)
	case t.account != "" && standingNeeded[act] == viewer:
		return bus.E(bus.Forbidden, "only admins, auditors and users with full or read-only access to account %s may see this", t.account)
	}
	return denial
}

// actsAsOwner reports whether the caller may make the request only because they own an application account.
func (c *caller) actsAsOwner() bool { return c.target.standing == owner && !c.isAdmin() }

// checkStandingKept returns an error if the caller has lost a role or a standing since the request was first
// authorized, and act depends on those. The permission check alone would miss that: a former owner may still list
// tokens, but must not get a list that was built for an owner.
func (c *caller) checkStandingKept(earlier *caller, act action) error {
	if _, dependsOnStanding := standingNeeded[act]; !dependsOnStanding || c.isAdmin() {
		return nil
	}

	hasLostRole := !c.principal().role.Includes(earlier.principal().role)
	hasLostStanding := slices.ContainsFunc(earlier.accountsWith(viewer), func(account bus.AppAccount) bool {
		return c.standingIn(account) < earlier.standingIn(account)
	})
	return forbidUnless(!hasLostRole && !hasLostStanding, "your access was reduced while this request ran")
}
