package transition

import (
	"time"

	"unibus.internal/bus"
)

// This file has the transitions of grants that no admin asks for: an expiry, and the enrolment of a host.

// ExpireGrants returns u with the end of each expired grant recorded, and the accounts of those grants. It changes no access.
func ExpireGrants(u bus.User, now time.Time) (_ bus.User, expired []bus.AppAccount) {
	for _, g := range u.AccountGrants() {
		if g.EndedAt != nil || g.IsValidAt(now) {
			continue
		}
		if g = g.At(now); g.EndedAt == nil && !g.IsValidAt(now) {
			g.EndedAt = g.ExpiresAt
		}
		u = withOwnGrant(u, g)
		expired = append(expired, g.Account)
	}
	return u, expired
}

// GrantToHost returns host, a new user, with the accounts of the invite that it joins with. former is the user whose handle it reclaims,
// or zero. A rebuilt host gets no more than former had, so that a reclaim does not undo what an admin has narrowed or revoked.
func (c Change) GrantToHost(host bus.User, accounts []bus.AccountAccess, former bus.User) bus.User {
	for _, given := range accounts {
		given.AccountRights = given.For(host.Handle)
		g := bus.AccountGrant{AccountAccess: given, GrantedAt: c.At, GrantedBy: c.By}
		if old, had := former.OwnGrant(given.Account, c.At); had {
			var isDecided bool
			if g, isDecided = c.inherit(old, given.AccountRights); !isDecided {
				g.EndedAt = &c.At
				g.Afterwards = nil
			}
		}
		host = withOwnGrant(host, g)
	}
	return host
}

// inherit returns the grant old, and the grants that follow it, limited to the rights given. isDecided is false if neither old nor
// given includes the other's rights, so that an admin has to decide. A following grant that is undecided in this way is left out.
func (c Change) inherit(old bus.AccountGrant, given bus.AccountRights) (_ bus.AccountGrant, isDecided bool) {
	if old.Afterwards != nil {
		later, isKept := c.inherit(*old.Afterwards, given)
		if old.Afterwards = later.Afterwards; isKept {
			old.Afterwards = &later
		}
	}
	switch {
	case !old.IsValidAt(c.At) || old.LimitsGroup || given.Includes(old.AccountRights):
	case old.Includes(given):
		old.AccountRights = given
		old.GrantedAt = c.At
		old.GrantedBy = c.By
	default:
		return old, false
	}
	return old, true
}
