package bus

import (
	"testing"
	"time"
)

// An absent limit (0) includes every limit, and no limit that is set includes the absent one.
func TestConnectionLimitIncludes(t *testing.T) {
	for _, c := range []struct {
		limit, other ConnectionLimit
		want         bool
	}{{0, 0, true}, {0, 5, true}, {5, 0, false}, {5, 5, true}, {5, 4, true}, {5, 6, false}} {
		if got := c.limit.Includes(c.other); got != c.want {
			t.Errorf("%s includes %s: %t", c.limit, c.other, got)
		}
	}
}

// A limit that is out of range is refused in a request, and makes a record unreadable.
func TestConnectionLimitRange(t *testing.T) {
	for limit, isValid := range map[ConnectionLimit]bool{-1: false, 0: true, 1: true, 1_000_000: true, 1_000_001: false} {
		g := AccountGrant{AccountAccess: AccountAccess{"shop", AccountRights{Mode: AccountFull}}, MaxConnections: limit}
		inRecord := User{}.WithAccountGrants([]AccountGrant{g}).validateLogins()
		inRequest := GrantChange{MaxConnections: &limit}.Validate(time.Now())
		if (inRecord == nil) != isValid || (inRequest == nil) != isValid {
			t.Errorf("%d: %v in a record, %v in a request", int(limit), inRecord, inRequest)
		}
	}
}
