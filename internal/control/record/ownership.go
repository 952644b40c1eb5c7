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
	return grant.Owner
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

// OwnsThroughGroup reports whether u's ownership of account depends on a single sign-on group, now or later.
func (u User) OwnsThroughGroup(account bus.AppAccount, now time.Time) bool {
	return slices.ContainsFunc(u.GrantPeriods(account, now), func(p GrantPeriod) bool { return p.Owner && p.IsByGroup() })
}

// IsDelegated reports whether the owners of account control u's own grant for it, which may have ended.
func (u User) IsDelegated(account bus.AppAccount) bool {
	return slices.ContainsFunc(u.AccountGrants(), func(g AccountGrant) bool { return g.Account == account && g.Delegated })
}

// NeedsLevel13 reports whether a service of an earlier release, or a client without protocol.OwnersFeature, would drop or
// misread a part of r.
func NeedsLevel13(r bus.AccountRights) bool { return r.Owner || r.HasSharedConsumerPreset() }

// UsesOwners reports whether u's record has anything that exists only for account owners, or other permissions that need
// storage level 13.
func (u User) UsesOwners() bool {
	for _, first := range u.AccountGrants() {
		for g := &first; g != nil; g = g.Afterwards {
			if NeedsLevel13(g.AccountRights) || g.Delegated {
				return true
			}
		}
	}
	return u.Home != "" || u.Ownerships != nil
}

// OwnedUntil returns when u's last ownership of account ended. wasOwner is false if u is an owner at now, or if the record
// remembers no such period.
func (u User) OwnedUntil(account bus.AppAccount, now time.Time) (until time.Time, wasOwner bool) {
	last, hasOwned := u.latestOwnership(account, now)
	if !hasOwned || u.Owns(account, now) {
		return time.Time{}, false
	}
	return *last.Until, now.Sub(*last.Until) < FormerOwnerPeriod
}

// WithOwnershipsAfter returns u, which replaces the record old at now, with its periods of ownership brought up to date.
// For each account, those are the current or most recent period, and any that are scheduled.
func (u User) WithOwnershipsAfter(old User, now time.Time) User {
	var accounts []bus.AppAccount
	for _, g := range u.AccountGrants() {
		accounts = append(accounts, g.Account)
	}
	for _, o := range old.OwnershipPeriods() {
		accounts = append(accounts, o.Account)
	}
	slices.Sort(accounts)

	var periods []Ownership
	for _, account := range slices.Compact(accounts) {
		periods = append(periods, u.ownershipsAfter(old, account, now)...)
	}

	u.Ownerships = nil
	if len(periods) > 0 {
		u.Ownerships = &periods
	}
	return u
}

func (u User) ownershipsAfter(old User, account bus.AppAccount, now time.Time) []Ownership {
	periods := u.scheduledOwnerships(account, now)
	last, hasOwned := old.latestOwnership(account, now)

	switch isOwner := u.Owns(account, now); {
	case !hasOwned:
	case isOwner && old.Owns(account, now):
		periods[0].Since = last.Since
	case isOwner && !now.After(*last.Until): // a new period must begin after the last one, even if clocks differ
		periods[0].Since = last.Until.Add(time.Millisecond)
	case !isOwner && now.Sub(*last.Until) < FormerOwnerPeriod:
		periods = slices.Insert(periods, 0, last)
	}
	return periods
}

// latestOwnership returns the last period of ownership that has begun, as if it ended at now at the latest.
func (u User) latestOwnership(account bus.AppAccount, now time.Time) (last Ownership, hasOwned bool) {
	if since, isOwner := u.OwnerSince(account, now); isOwner {
		if since.After(now) { // another node's clock is ahead
			now = since
		}
		return Ownership{Account: account, Since: since, Until: &now}, true
	}

	// Count off the scheduled periods instead of comparing times, which another node's clock may have set.
	periods := slices.DeleteFunc(slices.Clone(u.OwnershipPeriods()), func(o Ownership) bool { return o.Account != account })
	begun := len(periods) - len(u.scheduledOwnerships(account, now))
	if begun <= 0 {
		return Ownership{}, false
	}

	last = periods[begun-1]
	if last.Until == nil { // the grants were changed without this list
		last.Until = &now
	}
	return last, true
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
