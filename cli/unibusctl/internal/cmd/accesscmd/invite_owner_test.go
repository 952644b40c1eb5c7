package accesscmd

import (
	"errors"
	"strings"
	"testing"

	"unibus.internal/bus"
)

func TestInviteOfHomeUserSuggestsAGrant(t *testing.T) {
	ann := caller{Role: bus.Member, OwnedAccounts: []bus.AppAccount{"shop"}}
	invite := bus.NewInvite{Handle: "shop-erin", Accounts: []bus.AccountAccess{{Account: "shop", AccountRights: bus.ReadOnlyRights()}}}

	removed := bus.GrantInfo{Account: "shop", Status: bus.Active, Ended: true, Home: true, Delegated: true}
	err, ok := errors.AsType[*bus.Error](suggestGrantInstead(ann, invite, removed))
	if !ok || !strings.HasSuffix(err.Hint, "unibusctl account grant shop shop-erin --read-only") {
		t.Errorf("got %#v", err)
	}

	for name, grant := range map[string]bus.GrantInfo{
		"unknown in the account": {},
		"an ordinary user":       {Status: bus.Active, Delegated: true},
		"removed by an admin":    {Status: bus.Active, Home: true},
		"revoked permanently":    {Status: bus.Revoked, Home: true, Delegated: true},
	} {
		if err := suggestGrantInstead(ann, invite, grant); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}
