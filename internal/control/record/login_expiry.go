package record

import (
	"time"

	"unibus.internal/bus"
)

// ExpiresLater reports whether the expiry a is later than b. nil means never.
func ExpiresLater(a, b *time.Time) bool { return b != nil && (a == nil || a.After(*b)) }

// FixedExpiry returns the user's expiry, or nil if there is none. It ignores the expiry of single sign-on, which
// each sign-in extends.
func (u User) FixedExpiry() *time.Time {
	if u.Account != nil {
		return u.Account.Until
	}
	return u.ExpiresAt
}

// GrantEnd returns when the user will lose access to an account if nothing changes, or nil if they never will. If
// another grant follows the current one without a gap, access continues. For example, with one grant until Monday and a
// follow-up from Monday to Friday, the result is Friday. If the user has no access, the result is now.
func (u User) GrantEnd(account bus.AppAccount, now time.Time) *time.Time {
	end := &now

	// The periods are in order. Extend end for as long as the next one starts exactly there.
	for _, period := range u.GrantPeriods(account, now) {
		if period.From.Equal(*end) {
			end = period.ExpiresAt // nil only for a period that never ends, which is the last one
		}
	}
	return end
}

// EarlyTokenEnd returns when u's login token t will stop working, if the user or their grant for the token's account
// expires before the token itself. bound says which of the two expires first. at is nil if neither expires before the
// token. t must be valid at now.
func (u User) EarlyTokenEnd(t LoginToken, now time.Time) (at *time.Time, bound bus.TokenBound) {
	earliest := t.ExpiresAt
	keepIfEarlier := func(expiry *time.Time, cause bus.TokenBound) {
		if expiry != nil && (earliest == nil || expiry.Before(*earliest)) {
			earliest = expiry
			at, bound = expiry, cause
		}
	}

	keepIfEarlier(u.FixedExpiry(), bus.TokenBoundByUser)
	if t.Account != "" {
		keepIfEarlier(u.GrantEnd(t.Account, now), bus.TokenBoundByGrant)
	}
	return at, bound
}
