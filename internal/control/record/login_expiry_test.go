package record

import (
	"testing"
	"time"

	"unibus.internal/bus"
)

// A token ends at the earliest of three expiries: its own, its user's, and that of the last grant for its account.
func TestEarlyTokenEnd(t *testing.T) {
	now := time.Date(2030, 6, 1, 0, 0, 0, 0, time.UTC)
	in := func(days int) *time.Time {
		if days == 0 {
			return nil
		}
		return new(now.AddDate(0, 0, days))
	}
	for _, c := range []struct {
		name               string
		token, grant, user int // days until the expiry; 0: none
		account            bus.AppAccount
		usesSSO            bool
		wantDays           int
		want               bus.TokenBound
	}{
		{"nothing expires", 0, 0, 0, "shop", false, 0, ""},
		{"the token first", 1, 2, 3, "shop", false, 0, ""},
		{"all at once", 2, 2, 2, "shop", false, 0, ""},
		{"the grant first", 90, 2, 3, "shop", false, 2, bus.TokenBoundByGrant},
		{"the user first", 90, 3, 2, "shop", false, 2, bus.TokenBoundByUser},
		{"a permanent token", 0, 2, 0, "shop", false, 2, bus.TokenBoundByGrant},
		{"a token for the rooms", 90, 2, 0, "", false, 0, ""},
		{"a group and sign-ins go on", 90, 2, 1, "shop", true, 0, ""},
	} {
		shop := bus.AccountAccess{Account: "shop"}
		u := User{ExpiresAt: in(c.user)}
		grants := []AccountGrant{{AccountAccess: shop, GrantedBy: "direct", ExpiresAt: in(c.grant)}}
		if c.usesSSO {
			u.Account = &bus.Account{}
			grants = append(grants, AccountGrant{AccountAccess: shop, GrantedBy: bus.SSOActor})
		}
		at, bound := u.WithAccountGrants(grants).EarlyTokenEnd(LoginToken{Account: c.account, ExpiresAt: in(c.token)}, now)
		isRightTime := (at == nil && c.wantDays == 0) || (at != nil && at.Equal(now.AddDate(0, 0, c.wantDays)))
		if bound != c.want || !isRightTime {
			t.Errorf("%s: ends at %v with %q", c.name, at, bound)
		}
	}
}
