package api

import (
	"fmt"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
)

func TestMaySeeFigures(t *testing.T) {
	ts := newTeams(t)
	granted := func(account bus.AppAccount, rights bus.AccountRights, expiresAt *time.Time) []record.AccountGrant {
		return []record.AccountGrant{{Account: account, AccountRights: rights, ExpiresAt: expiresAt}}
	}
	for i, tt := range []struct {
		name   string
		role   bus.Role
		grants []record.AccountGrant
		want   bool
	}{
		{"an admin", bus.Admin, nil, true},
		{"an auditor", bus.Auditor, nil, true},
		{"no grant", bus.Member, nil, false},
		{"full rights", bus.Member, granted("shop", fullRights, nil), true},
		{"full rights that have expired", bus.Member, granted("shop", fullRights, new(ts.State().Now.Add(-time.Second))), false},
		{"full rights in another account", bus.Member, granted("ci", fullRights, nil), false},
		{"read-only", bus.Member, granted("shop", bus.ReadOnlyRights(), nil), true},
		{"patterns", bus.Member, granted("shop", bus.AccountRights{Mode: bus.AccountPatterns, Presets: []bus.Preset{"publish:orders.new"}}, nil), false},
		{"subscribe only", bus.Member, granted("shop", bus.AccountRights{Mode: bus.AccountSubscribeOnly}, nil), false},
	} {
		u := accesstest.User(accesstest.Key(t), bus.Handle(fmt.Sprint("user-", i))).WithAccountGrants(tt.grants)
		u.Role = tt.role
		if got := ts.put(u).statsVisibility()("shop"); got != tt.want {
			t.Errorf("%s: %t", tt.name, got)
		}
	}
	if err := checkPermission(principal{role: bus.Member}, appStatsList, target{statsForbidden: true}); bus.CodeOf(err) != bus.Forbidden {
		t.Errorf("naming a hidden account: %v", err)
	}
}
