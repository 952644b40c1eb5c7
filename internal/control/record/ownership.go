package record

import (
	"slices"
	"time"

	"unibus.internal/bus"
)

// FormerOwnerPeriod is how long a former owner of an account is remembered, so that the secrets they know can be reported.
const FormerOwnerPeriod = 30 * 24 * time.Hour

// Ownership is an uninterrupted period in which a user's grants make them an owner of an application account.
type Ownership struct {
	Account bus.AppAccount `json:"app_account"`
	Since   time.Time      `json:"since"`
	Until   *time.Time     `json:"until,omitempty"` // nil if no end is scheduled
}

func (o Ownership) hasEndedBy(t time.Time) bool { return o.Until != nil && !t.Before(*o.Until) }

// OwnershipPeriods returns the periods in u's record, sorted by account and time. The caller must not modify the list.
func (u User) OwnershipPeriods() []Ownership {
	if u.Ownerships == nil {
		return nil
	}
	return *u.Ownerships
}

// Owns reports whether u's grants make them an owner of account at now. It doesn't consider the user's own status and expiry.
func (u User) Owns(account bus.AppAccount, now time.Time) bool {
	grant, _ := u.GrantFor(account, now)
	return grant.Owner && u.Home == ""
}

// OwnerSince returns when u became an owner of account. isOwner is false if u isn't one at now. If the record doesn't date
// the ownership, since is now, so that nothing from the past counts as theirs.
func (u User) OwnerSince(account bus.AppAccount, now time.Time) (since time.Time, isOwner bool) {
	if !u.Owns(account, now) {
		return time.Time{}, false
	}
	for _, o := range u.OwnershipPeriods() {
		if o.Account == account && !o.hasEndedBy(now) {
			return o.Since, true
		}
	}
	return now, true
}

// OwnerUntil returns when u's uninterrupted ownership of account is scheduled to end, or nil if it isn't. u must be an
// owner at now.
func (u User) OwnerUntil(account bus.AppAccount, now time.Time) *time.Time {
	if periods := u.scheduledOwnerships(account, now); len(periods) > 0 {
		return periods[0].Until
	}
	return &now
}

// HasOwnerGrant reports whether any of u's grants makes them an owner of account, now or later, or would do so if a
// restriction or a revocation were lifted from their groups' grant.
func (u User) HasOwnerGrant(account bus.AppAccount, now time.Time) bool {
	fromGroups, _ := u.GroupGrant(account)
	return (fromGroups.Owner && fromGroups.IsValidAt(now)) || len(u.scheduledOwnerships(account, now)) > 0
}

// IsDelegated reports whether the owners of account control u's own grant for it, which may have ended.
func (u User) IsDelegated(account bus.AppAccount) bool {
	return slices.ContainsFunc(u.AccountGrants(), func(g AccountGrant) bool { return g.Account == account && g.Delegated })
}

// UsesOwners reports whether u's record has anything that exists only for account owners, and so needs storage level 13.
func (u User) UsesOwners() bool {
	for _, first := range u.AccountGrants() {
		for g := &first; g != nil; g = g.Afterwards {
			if g.Owner || g.Delegated {
				return true
			}
		}
	}
	return u.Home != "" || u.Ownerships != nil
}

// scheduledOwnerships returns the periods from now on in which u's grants make them an owner of account.
func (u User) scheduledOwnerships(account bus.AppAccount, now time.Time) (periods []Ownership) {
	for _, p := range u.GrantPeriods(account, now) {
		if p.Owner {
			periods = appendOwnership(periods, Ownership{Account: account, Since: p.From, Until: p.ExpiresAt})
		}
	}
	return periods
}

// appendOwnership appends next to periods, or extends the last period if next begins where that ends.
func appendOwnership(periods []Ownership, next Ownership) []Ownership {
	if n := len(periods); n > 0 && periods[n-1].Until != nil && periods[n-1].Until.Equal(next.Since) {
		periods[n-1].Until = next.Until
		return periods
	}
	return append(periods, next)
}
