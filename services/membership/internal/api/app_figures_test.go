package api

import (
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

func TestMaySeeFigures(t *testing.T) {
	now := time.Date(2027, 1, 31, 12, 0, 0, 0, time.UTC)
	granted := func(account bus.AppAccount, mode bus.AccountMode, expiresAt *time.Time) record.User {
		access := bus.AccountAccess{Account: account, Mode: mode}
		return record.User{}.WithAccountGrants([]record.AccountGrant{{AccountAccess: access, ExpiresAt: expiresAt}})
	}
	for _, tt := range []struct {
		name string
		role bus.Role
		user record.User
		want bool
	}{
		{"an admin", bus.Admin, record.User{}, true},
		{"an auditor", bus.Auditor, record.User{}, true},
		{"no grant", bus.Member, record.User{}, false},
		{"full rights", bus.Member, granted("shop", bus.AccountFull, nil), true},
		{"full rights that have expired", bus.Member, granted("shop", bus.AccountFull, new(now.Add(-time.Second))), false},
		{"full rights in another account", bus.Member, granted("ci", bus.AccountFull, nil), false},
		{"read-only", bus.Member, record.User{}.WithAccountGrants([]record.AccountGrant{
			{Account: "shop", AccountRights: bus.ReadOnlyRights()},
		}), true},
		{"patterns", bus.Member, granted("shop", bus.AccountPatterns, nil), false},
		{"subscribe only", bus.Member, granted("shop", bus.AccountSubscribeOnly, nil), false},
	} {
		if got := maySeeStats(tt.role, tt.user, "shop", now); got != tt.want {
			t.Errorf("%s: %t", tt.name, got)
		}
	}
	if err := checkPermission(principal{role: bus.Member}, appStatsList, target{statsForbidden: true}); bus.CodeOf(err) != bus.Forbidden {
		t.Errorf("naming a hidden account: %v", err)
	}
}
