package api

import (
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// standing is what a user's grant lets them do with an application account in the API. Each value includes the ones
// before it. Admins and auditors have their powers through their role instead.
type standing int

const (
	outsider standing = iota // no access, or access to some subjects only
	viewer                   // full or read-only access
	owner
)

// standingOf returns the standing of a user in an application account.
func standingOf(user record.User, account bus.AppAccount, now time.Time) standing {
	switch grant, isGranted := user.GrantFor(account, now); {
	case !isGranted || !grant.MayInspectStreams():
		return outsider
	}
	return viewer
}

// standingIn returns the caller's standing in an application account. Nobody has one in the account "".
func (c *caller) standingIn(account bus.AppAccount) standing {
	return standingOf(c.access.User, account, c.state.Now)
}

// accountTarget returns the target of a request that concerns nothing but the given application account. Only requests
// whose handlers stay within that account may use it, because it opens their action to the account's viewers or owners.
func (c *caller) accountTarget(account bus.AppAccount) target {
	return target{account: account, standing: c.standingIn(account)}
}

// accountsWith returns the application accounts in which the caller has at least the given standing, sorted by name.
func (c *caller) accountsWith(least standing) (accounts []bus.AppAccount) {
	for _, grant := range c.access.User.ValidGrants(c.state.Now) {
		if c.standingIn(grant.Account) >= least {
			accounts = append(accounts, grant.Account)
		}
	}
	return accounts
}

// standingNeeded lists the actions that are open to an account's viewers or owners, in requests that have an
// accountTarget.
var standingNeeded = map[action]standing{
	appStatsList: viewer, loginList: viewer, connectionList: viewer, userAccess: viewer,
}

// isAllowedByStanding reports whether the caller's standing in the target's account is enough for act.
func (t target) isAllowedByStanding(act action) bool {
	needed, isOpen := standingNeeded[act]
	return isOpen && t.standing >= needed
}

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
