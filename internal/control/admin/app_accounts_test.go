package admin

import (
	"testing"
	"time"

	"unibus.internal/bus"
)

// A thousand grants in a second ask the servers four times. Each grant of an account that they lack asks again, and is refused.
func TestGrantsShareTheCheckOfTheirAccount(t *testing.T) {
	var declared declaredAccountCache
	now := time.Unix(1_000_000, 0)
	requests := map[bus.AppAccount]int{}
	for range 1000 {
		now = now.Add(time.Millisecond)
		for account, want := range map[bus.AppAccount]error{"shop": nil, "typo": bus.E(bus.NotFound, "no account")} {
			err := declared.check(account, func() time.Time { return now }, func() error {
				requests[account]++
				return want
			})
			if bus.CodeOf(err) != bus.CodeOf(want) {
				t.Fatalf("%s: got %v, want %v", account, err, want)
			}
		}
	}
	if requests["shop"] != 4 || requests["typo"] != 1000 {
		t.Errorf("requests: %v", requests)
	}
}
