package bus

import "time"

// This file says what a user has in an application account from now on. Whatever shows or compares grants starts here.

// GrantPeriod is a time in which a user's rights in an account stay the same. It lasts until ExpiresAt.
type GrantPeriod struct {
	From time.Time
	AccountGrant
}

// GrantPeriods returns each period from now on in which u may use an account, in order, with what [User.GrantFor] gives a login
// then. It assumes that u stays in their groups, and does not consider the user's own status and expiry.
func (u User) GrantPeriods(account AppAccount, now time.Time) (periods []GrantPeriod) {
	for from := now; ; {
		if g, ok := u.GrantFor(account, from); ok {
			g.Afterwards = nil
			periods = append(periods, GrantPeriod{from, g})
		}
		own, _ := u.OwnGrant(account, from)
		if own.ExpiresAt == nil || !own.IsValidAt(from) {
			return periods
		}
		from = *own.ExpiresAt
	}
}

// GroupLimit is what keeps a user from all that their single sign-on groups may give in an account: a revoke, or limits. It stays
// while no group gives the account.
type GroupLimit struct {
	Account        AppAccount      `json:"app_account"`
	Rights         *AccountRights  `json:"rights,omitempty" doc:"the most that groups can give; if absent, the account is revoked"`
	MaxConnections ConnectionLimit `json:"max_connections,omitempty"`
	From           *time.Time      `json:"from,omitempty" doc:"if absent, it applies now"`
	ExpiresAt      *time.Time      `json:"expires_at"`
}

// GroupLimits returns the revokes and limits in u's record that apply at now or later, sorted by account and time.
func (u User) GroupLimits(now time.Time) (limits []GroupLimit) {
	for _, stored := range u.AccountGrants() {
		var from *time.Time
		for g := new(stored.At(now)); g != nil; g = g.Afterwards {
			if g.IsValidAt(now) {
				if g.LimitsGroup && !g.FollowsGroups() {
					limits = append(limits, GroupLimit{g.Account, new(g.AccountRights), g.MaxConnections, from, g.ExpiresAt})
				}
				from = g.ExpiresAt
			}
			if g.RevokedBy != "" && g.Afterwards == nil {
				limits = append(limits, GroupLimit{Account: g.Account, From: from})
			}
		}
	}
	return limits
}
