package transition

import (
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// This file has the transitions and comparisons that only the owners of an account need.

// SetDelegated returns u with their direct grant for account, and the grants that follow it, marked as controlled by the
// account's owners or not. It returns u itself if nothing changes.
func SetDelegated(u record.User, account bus.AppAccount, isDelegated bool) record.User {
	for _, g := range u.AccountGrants() {
		differs := func(next record.AccountGrant) bool { return next.Delegated != isDelegated }
		if g.Account == account && !g.IsByGroup() && slices.ContainsFunc(Sequence(g), differs) {
			return withDirectGrant(u, withDelegated(g, isDelegated))
		}
	}
	return u
}

func withDelegated(g record.AccountGrant, isDelegated bool) record.AccountGrant {
	g.Delegated = isDelegated
	if g.Afterwards != nil {
		g.Afterwards = new(withDelegated(*g.Afterwards, isDelegated))
	}
	return g
}

// OnlyRestricts reports whether next keeps every restriction of the direct grant for account in old. Unlike CompareGrants,
// it also protects a limit or a revocation that has no effect until the user's single sign-on groups give more.
func OnlyRestricts(old, next record.User, account bus.AppAccount, now time.Time) bool {
	if _, hasDirect := next.OwnGrant(account, now); !hasDirect || CompareGrants(old, next, account, now).Widens {
		return false
	}
	if !HoldsGroupsBack(old, account, now) {
		return true
	}

	withFullGroup := func(u record.User) record.User {
		group := fullGrant(account)
		group.GrantedBy = bus.SSOActor
		return u.WithAccountGrants(append(withoutGroups(u).AccountGrants(), group))
	}
	return !CompareGrants(withFullGroup(old), withFullGroup(next), account, now).Widens
}
