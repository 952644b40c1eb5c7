package transition

import (
	"time"

	"unibus.internal/bus"
)

// This file has the grant transitions that no admin requests: an expiry, and the enrollment of a host.

// ExpireGrants updates u's record for each application account grant that has expired, and returns the accounts of
// those grants. It doesn't change what the user can access.
func ExpireGrants(u bus.User, now time.Time) (_ bus.User, expired []bus.AppAccount) {
	for _, g := range u.AccountGrants() {
		if g.EndedAt != nil || g.IsValidAt(now) {
			continue // already recorded as ended, or still valid
		}

		// Move on to the grant that takes over after the expiry, if any. If that isn't valid either, mark it as ended.
		if g = g.At(now); g.EndedAt == nil && !g.IsValidAt(now) {
			g.EndedAt = g.ExpiresAt
		}
		u = withDirectGrant(u, g)
		expired = append(expired, g.Account)
	}
	return u, expired
}

// GrantToHost returns host, a new user, with grants for the application accounts of the invite that it joins with.
// previousHost is the user whose username it reclaims, or zero.
func (c Change) GrantToHost(host bus.User, inviteAccounts []bus.AccountAccess, previousHost bus.User) bus.User {
	for _, offered := range inviteAccounts {
		offered.AccountRights = offered.For(host.Handle) // fill in the host's username
		g := bus.AccountGrant{AccountAccess: offered, GrantedAt: c.At, GrantedBy: c.By}

		// A rebuilt host gets no more than it had before, so that reclaiming a username doesn't undo what an admin has
		// narrowed or revoked. If neither the old nor the offered permissions include the other, the grant is stored as
		// ended, without any grant to follow it.
		if previous, hasPrevious := previousHost.OwnGrant(offered.Account, c.At); hasPrevious {
			var isComparable bool
			if g, isComparable = c.inheritGrant(previous, offered.AccountRights); !isComparable {
				g.EndedAt = &c.At // no access until an admin decides
				g.Afterwards = nil
			}
		}

		host = withDirectGrant(host, g)
	}
	return host
}

// inheritGrant returns the grant old, and the grants scheduled to follow it, narrowed to the permissions that an invite
// offers. isComparable is false if neither set of permissions includes the other, so that an admin has to decide.
func (c Change) inheritGrant(old bus.AccountGrant, offered bus.AccountRights) (_ bus.AccountGrant, isComparable bool) {
	// old.Afterwards is the grant that takes over when old expires. Narrow that one first. If it isn't comparable, skip
	// it and link to the grant after it.
	if old.Afterwards != nil {
		next, keepNext := c.inheritGrant(*old.Afterwards, offered)
		if old.Afterwards = next.Afterwards; keepNext {
			old.Afterwards = &next
		}
	}

	switch {
	// There is nothing to narrow if the grant is no longer valid, if it only caps what the user's groups give, or if
	// the invite offers at least as much.
	case !old.IsValidAt(c.At) || old.LimitsGroup || offered.Includes(old.AccountRights):
	case old.Includes(offered):
		old.AccountRights = offered
		old.GrantedAt = c.At
		old.GrantedBy = c.By
	default:
		return old, false
	}
	return old, true
}
