package bus

import "time"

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
func (u User) GrantPeriods(account AppAccount, now time.Time) (periods []GrantPeriod) {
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

// GroupLimit is a revocation or a set of limits that keeps a user from getting everything that their single sign-on
// groups grant in an account. It remains even while no group grants the account.
type GroupLimit struct {
	Account        AppAccount      `json:"app_account"`
	Rights         *AccountRights  `json:"rights,omitempty" doc:"the most that groups can give; if absent, the account is revoked"`
	MaxConnections ConnectionLimit `json:"max_connections,omitempty"`
	From           *time.Time      `json:"from,omitempty" doc:"if absent, it applies now"`
	ExpiresAt      *time.Time      `json:"expires_at"`
}

// GroupLimits returns the current and future restrictions (limits and revocations) on what u's single sign-on groups
// can grant, sorted by account and time.
func (u User) GroupLimits(now time.Time) (limits []GroupLimit) {
	for _, stored := range u.AccountGrants() {
		var startsAt *time.Time // nil means now

		// Walk the chain of grants that replace each other as they expire (Afterwards), starting with the one in effect
		// now.
		for grant := new(stored.At(now)); grant != nil; grant = grant.Afterwards {
			if grant.IsValidAt(now) {
				// A grant with LimitsGroup gives nothing itself, and only narrows what the groups give. If it narrows
				// nothing (FollowsGroups), it isn't listed.
				if grant.LimitsGroup && !grant.FollowsGroups() {
					limits = append(limits, GroupLimit{grant.Account, new(grant.AccountRights), grant.MaxConnections, startsAt, grant.ExpiresAt})
				}
				startsAt = grant.ExpiresAt
			}

			// A revocation on the last grant of the chain applies permanently. It is listed without Rights.
			if grant.RevokedBy != "" && grant.Afterwards == nil {
				limits = append(limits, GroupLimit{Account: grant.Account, From: startsAt})
			}
		}
	}
	return limits
}
