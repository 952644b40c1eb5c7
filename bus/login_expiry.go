package bus

import "time"

// TokenBound says which expiry makes a login token stop working before its own expiry. Readers must accept unknown
// values.
type TokenBound string

// The expiries on which a login token depends.
const (
	TokenBoundByGrant TokenBound = "grant"
	TokenBoundByUser  TokenBound = "user"
)

// FixedExpiry is like User.FixedExpiry.
func (u UserInfo) FixedExpiry() *time.Time {
	if u.Account != nil {
		return u.Account.Until
	}
	return u.ExpiresAt
}

// End returns when the token stops working if nothing changes, or nil if it never does.
func (t LoginTokenInfo) End() *time.Time {
	if t.EndsAt != nil {
		return t.EndsAt
	}
	return t.ExpiresAt
}
