package transition

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/natsperm"
	"unibus.internal/internal/control/record"
)

// This file has the grant transitions that no admin requests: an expiry, and the enrollment of a host.

// ExpireGrants writes down in u's record which of its grants for application accounts have expired. It returns the
// updated record, and the accounts of those grants.
//
// This is only bookkeeping, because an expired grant stops working by itself. It lets the caller handle each expiry
// once: write an audit entry, and confirm that the user's connections are closed.
func ExpireGrants(u record.User, now time.Time) (_ record.User, expired []bus.AppAccount) {
	for _, grant := range u.AccountGrants() {
		// Skip a grant that is already marked as ended, or hasn't expired.
		if grant.EndedAt != nil || grant.IsValidAt(now) {
			continue
		}

		// An expired grant may have a successor, as when a day of full access is followed by read-only access. At(now)
		// returns the successor that applies now, or the last grant if all have expired. In the latter case, mark that
		// grant as ended.
		grant = grant.At(now)
		if grant.EndedAt == nil && !grant.IsValidAt(now) {
			grant.EndedAt = grant.ExpiresAt
		}

		u = withDirectGrant(u, grant)
		expired = append(expired, grant.Account)
	}
	return u, expired
}

// GrantToHost gives a new user, who is joining with an invite, a grant for each application account that the invite
// offers. It returns the updated record. The user is called host because it is often a machine, but it can be a person.
//
// A machine that was rebuilt can join again and take over its old username. previousHost is then its old user record,
// and otherwise zero.
func (c Change) GrantToHost(host record.User, inviteAccounts []bus.AccountAccess, previousHost record.User) record.User {
	for _, offered := range inviteAccounts {
		offered.AccountRights = offered.For(host.Handle) // fill in the host's username
		g := record.AccountGrant{AccountAccess: offered, GrantedAt: c.At, GrantedBy: c.By}

		// A rebuilt machine gets the narrower of its old grant and the offer, so that joining again doesn't undo what
		// an admin has narrowed or revoked.
		if previous, hasPrevious := previousHost.OwnGrant(offered.Account, c.At); hasPrevious {
			var isComparable bool
			g, isComparable = c.inheritGrant(previous, offered.AccountRights)
			if !isComparable {
				// Neither includes the other, as with "orders.>" and "billing.>", so an admin has to decide. Until
				// then, the old grant stays in the record but gives no access.
				g.EndedAt = &c.At  // a grant with an end time is inactive
				g.Afterwards = nil // drop any grant that was to take over at its expiry
			}
		}

		host = withDirectGrant(host, g)
	}
	return host
}

// inheritGrant works out the grant of a rebuilt host that joins with an invite. The host gets its previous grant or the
// permissions that the invite offers, whichever is narrower. For example, a grant for "orders.>" and an offer of
// "orders.eu.>" give "orders.eu.>".
//
// isComparable is false if neither includes the other, as with "orders.>" and "billing.>". The permissions are then
// unchanged, and an admin has to decide.
func (c Change) inheritGrant(grant record.AccountGrant, offered bus.AccountRights) (_ record.AccountGrant, isComparable bool) {
	// Grants form a chain: Afterwards takes over when a grant expires. Narrow the rest of the chain in the same way.
	if grant.Afterwards != nil {
		next, isNextComparable := c.inheritGrant(*grant.Afterwards, offered)
		if isNextComparable {
			grant.Afterwards = &next
		} else {
			grant.Afterwards = next.Afterwards // drops next from the chain
		}
	}

	switch {
	// Keep the grant as it is if it has ended, only caps what the user's groups give, or is no wider than the offer.
	case !grant.IsValidAt(c.At) || grant.LimitsGroup || natsperm.Includes(offered, grant.AccountRights):
	case natsperm.Includes(grant.AccountRights, offered): // the offer is narrower
		grant.AccountRights = offered
		grant.GrantedAt = c.At
		grant.GrantedBy = c.By
	default:
		return grant, false
	}
	return grant, true
}
