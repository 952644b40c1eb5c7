package main

import (
	"strings"
	"testing"

	"unibus.internal/bus"
)

func grantOfPatterns(handle bus.Handle, subscribe ...string) bus.GrantInfo {
	rights := bus.AccountRights{Mode: bus.AccountPatterns, Subscribe: bus.SubjectPatterns{Allow: subscribe}}
	return bus.GrantInfo{AccountAccess: bus.AccountAccess{Account: "shop", AccountRights: rights}, Handle: handle, Status: bus.Active}
}

// can-i says no for a login that the auth service refuses, whatever the grant allows.
func TestCanIFollowsTheLogin(t *testing.T) {
	for _, c := range []struct {
		reason string
		named  bus.AppAccount
		want   bool
	}{
		{"active", "", true},
		{"suspended", "shop", false},
		{"too_many_rooms", "shop", false},
		{"no_grant", "shop", true}, // this refusal is about the default account, not about shop
		{"rooms_and_default_account", "shop", true},
		{"rooms_and_default_account", "", false},
	} {
		info := bus.AccessInfo{Admitted: c.reason == "active", Reason: c.reason, Grants: []bus.GrantInfo{grantOfPatterns("web", "a")}}
		info.User.DefaultAccount = "shop"
		if got := decideInAccount(info, aclCanIOptions{verb: "subscribe", subject: "a", account: c.named}, bus.AppAccountInfo{}); got.Allowed != c.want {
			t.Errorf("%+v: %+v", c, got)
		}
	}
}

func TestAccountShowPrintsPatterns(t *testing.T) {
	a, screen := terminalApp()
	grants := []bus.GrantInfo{grantOfPatterns("web-2", "orders.*"), grantOfPatterns("web-1", "orders.*"), grantOfPatterns("zoe", "a", "b")}
	const want = "Patterns of web-1, web-2: allow subscribe orders.*\nPatterns of zoe: allow subscribe a b\n"
	if err := showAccountUsers(a, grants); err != nil || !strings.HasSuffix(screen.String(), want) {
		t.Errorf("%v:\n%s", err, screen)
	}
}
