package record

import (
	"time"

	"unibus.internal/bus"
)

// This file computes a user's current and future access to an application account. Code that shows or compares grants
// starts here.

// GrantPeriod is a period in which a user's permissions in an account stay the same. It lasts from From until
// ExpiresAt.
type GrantPeriod struct {
	From time.Time
	AccountGrant
}

// GrantPeriods returns, in order, the current and future periods in which u may use an account. Each has the grant that
// [User.GrantFor] returns at that time. It assumes that u stays in their single sign-on groups, and does not consider
// the user's own status and expiry.
func (u User) GrantPeriods(account bus.AppAccount, now time.Time) (periods []GrantPeriod) {
	for from := now; ; {
		if grant, ok := u.GrantFor(account, from); ok {
			grant.Afterwards = nil // the follow-up grant gets a period of its own
			periods = append(periods, GrantPeriod{from, grant})
		}

		// The next period begins when the user's individual grant expires. Without such an expiry, this period is the
		// last.
		individual, _ := u.OwnGrant(account, from)
		if individual.ExpiresAt == nil || !individual.IsValidAt(from) {
			return periods
		}
		from = *individual.ExpiresAt
	}
}

// GroupLimits lists the restrictions that keep u from getting everything that their single sign-on groups grant, now or
// in the future. A restriction is either a limit, which caps the permissions in an account, or a revocation. The list
// is sorted by account and time.
//
// For example, a revoked user who was given temporary access until Friday has one entry: a revocation from Friday on.
func (u User) GroupLimits(now time.Time) (limits []bus.GroupLimit) {
	for _, stored := range u.AccountGrants() {
		// Each stored grant starts a chain: when a grant expires, its Afterwards takes over. Walk the chain from the
		// grant that applies now, and track when each grant will take over.
		var startsAt *time.Time // nil means now

		for grant := new(stored.At(now)); grant != nil; grant = grant.Afterwards {
			// Future grants pass this test too. It only skips grants that are already over, and so take up no time.
			if grant.IsValidAt(now) {
				// List the grant if it is a limit (LimitsGroup), unless it is one that restricts nothing
				// (FollowsGroups).
				if grant.LimitsGroup && !grant.FollowsGroups() {
					limits = append(limits, bus.GroupLimit{
						Account: grant.Account, Rights: new(grant.AccountRights), MaxConnections: grant.MaxConnections,
						From: startsAt, ExpiresAt: grant.ExpiresAt,
					})
				}
				startsAt = grant.ExpiresAt // the next grant starts when this one expires
			}

			// If the chain ends with a revoked grant, the revocation is permanent. An entry without Rights stands for a
			// revocation.
			if grant.RevokedBy != "" && grant.Afterwards == nil {
				limits = append(limits, bus.GroupLimit{Account: grant.Account, From: startsAt})
			}
		}
	}
	return limits
}
