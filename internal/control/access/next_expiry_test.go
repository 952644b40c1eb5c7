package access_test

import (
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// Each expiry is found in its turn, including that of a grant which only begins when another ends.
func TestNextExpiry(t *testing.T) {
	hour := func(n int) *time.Time { return new(listTime.Add(time.Duration(n) * time.Hour)) }
	withToken := service(newKey(t), "with-token", "shop")
	withToken.LoginTokens()[0].ExpiresAt = hour(1)
	promoted := goodUser(newKey(t), "promoted").WithAccountGrants([]record.AccountGrant{{
		Account: "shop", Mode: bus.AccountFull, GrantedBy: record.DirectActor, ExpiresAt: hour(2),
		Afterwards: &record.AccountGrant{Account: "shop", Mode: bus.AccountSubscribeOnly, GrantedBy: record.DirectActor, ExpiresAt: hour(4)},
	}})
	guest := goodUser(newKey(t), "guest")
	guest.ExpiresAt = hour(3)

	table := access.NewTable(access.Keep{})
	for _, u := range []record.User{withToken, promoted, guest} {
		table.Put(userRecord(t, table, u))
	}
	for n := range 4 {
		if got := access.NextExpiry(table.At(*hour(n), stream.Level13)); !got.Equal(*hour(n + 1)) {
			t.Errorf("after %d hours, the next expiry is at %s", n, got)
		}
	}
	if got := access.NextExpiry(table.At(*hour(4), stream.Level13)); !got.IsZero() {
		t.Errorf("after the last expiry, the next is at %s", got)
	}
}
