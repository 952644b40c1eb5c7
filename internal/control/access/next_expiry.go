package access

import (
	"time"

	"unibus.internal/internal/control/record"
)

// NextExpiry returns the first time after s.Now at which something in the records expires, or the zero time if nothing
// will. Until then, the same records give the same lists.
func NextExpiry(s State) time.Time {
	next := earliestExpiry{after: s.Now}
	for e := range s.table.usersByTrait.all(string(hasExpiry)) {
		next.addAccess(e.user)
	}
	for _, trait := range []Trait{hasRequests, InvolvesOwners} {
		for e := range s.table.usersByTrait.all(string(trait)) {
			next.addOthers(e.user)
		}
	}
	for e := range withPrefix(s.table.hooks, "") {
		next.addOthers(e.user)
	}
	for invite := range ReusableInvites(s) {
		next.add(&invite.ExpiresAt)
	}
	s.table.temporaryByExpiry.Scan(func(_ string, e *entry) bool {
		expiry := e.member.fields.ExpiresAt
		next.add(expiry)
		return !expiry.After(s.Now) // the index is sorted by expiry
	})
	return next.at
}

// earliestExpiry finds the earliest of the times that follow after.
type earliestExpiry struct{ after, at time.Time }

func (e *earliestExpiry) add(t *time.Time) {
	if t != nil && t.After(e.after) && (e.at.IsZero() || t.Before(e.at)) {
		e.at = *t
	}
}

// addAccess adds the expiries of a user, and of their account grants and login tokens.
func (e *earliestExpiry) addAccess(u *record.User) {
	e.add(u.ExpiresAt)
	for _, grant := range u.AccountGrants() {
		e.add(grant.At(e.after).ExpiresAt)
	}
	for _, token := range u.LoginTokens() {
		e.add(token.ExpiresAt)
	}
}

// addOthers adds the expiries in a user's record that close no connection.
func (e *earliestExpiry) addOthers(u *record.User) {
	for _, request := range u.Requests() {
		e.add(new(request.At.Add(record.AccessRequestTTL)))
	}
	for _, ownership := range u.OwnershipPeriods() {
		if ownership.Until != nil {
			e.add(new(ownership.Until.Add(record.FormerOwnerPeriod)))
		}
	}
	if u.Hook != nil {
		for _, secret := range u.Hook.Secrets {
			e.add(secret.Until)
		}
	}
}
