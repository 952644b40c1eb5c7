package access_test

import (
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
)

func TestUserInfoInShowsNothingOutsideTheAccounts(t *testing.T) {
	u := bus.UserInfo{Handle: "ann", Role: bus.Auditor, IsAuditor: true, DefaultAccount: "bank", Revision: 7}
	if got := access.UserInfoIn(u, "shop"); got != (bus.UserInfo{Handle: "ann", Role: bus.Member}) {
		t.Errorf("shop sees %+v", got)
	}
	if got := access.UserInfoIn(u, "shop", "bank"); got.DefaultAccount != "bank" {
		t.Errorf("bank sees %+v", got)
	}
}
