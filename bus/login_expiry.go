package bus

import "time"

// TokenBound says whose expiry ends a login token before the token's own. A reader must accept values that it does not know.
type TokenBound string

// The expiries on which a login token depends.
const (
	TokenBoundByGrant TokenBound = "grant"
	TokenBoundByUser  TokenBound = "user"
)

// FixedExpiry returns the user's expiry, or nil if there is none. It ignores the expiry of single sign-on, which
// each sign-in extends.
func (u User) FixedExpiry() *time.Time {
	if u.Account != nil {
		return u.Account.Until
	}
	return u.ExpiresAt
}

// FixedExpiry is like User.FixedExpiry.
func (u UserInfo) FixedExpiry() *time.Time {
	if u.Account != nil {
		return u.Account.Until
	}
	return u.ExpiresAt
}

// GrantEnd returns when the user loses an account if nothing changes, or nil if they keep it. That is later than the expiry of
// their present grant if another one follows it, and now if they have none.
func (u User) GrantEnd(account AppAccount, now time.Time) *time.Time {
	end := &now
	for _, p := range u.GrantPeriods(account, now) {
		if p.From.Equal(*end) {
			end = p.ExpiresAt
		}
	}
	return end
}

// EarlyTokenEnd returns when and why t, a token of u that works at now, ends before its own expiry. It returns nil if it does not.
func (u User) EarlyTokenEnd(t LoginToken, now time.Time) (at *time.Time, bound TokenBound) {
	earliest := t.ExpiresAt
	consider := func(end *time.Time, b TokenBound) {
		if end != nil && (earliest == nil || end.Before(*earliest)) {
			earliest = end
			at, bound = end, b
		}
	}
	consider(u.FixedExpiry(), TokenBoundByUser)
	if t.Account != "" {
		consider(u.GrantEnd(t.Account, now), TokenBoundByGrant)
	}
	return at, bound
}

// End returns when the token stops working if nothing changes, or nil if it never does.
func (t LoginTokenInfo) End() *time.Time {
	if t.EndsAt != nil {
		return t.EndsAt
	}
	return t.ExpiresAt
}
