package record

import (
	"testing"
	"time"

	"unibus.internal/bus"
)

// A limit that is out of range is refused in a request, and makes a record unreadable.
func TestConnectionLimitRange(t *testing.T) {
	for limit, isValid := range map[bus.ConnectionLimit]bool{-1: false, 0: true, 1: true, 1_000_000: true, 1_000_001: false} {
		g := AccountGrant{Account: "shop", Mode: bus.AccountFull, MaxConnections: limit}
		inRecord := User{}.WithAccountGrants([]AccountGrant{g}).validateLogins()
		inRequest := bus.GrantChange{MaxConnections: &limit}.Validate(time.Now())
		if (inRecord == nil) != isValid || (inRequest == nil) != isValid {
			t.Errorf("%d: %v in a record, %v in a request", int(limit), inRecord, inRequest)
		}
	}
}
