package ui

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"unibus.internal/bus"
)

// The list has one row for each username, even if that user's key was replaced. A revoked user has no accounts.
func TestUserListHasOneRowPerUsername(t *testing.T) {
	now := time.Now()
	earlier := now.Add(-time.Hour)
	users := []bus.UserInfo{
		{NKey: "ann-old", Handle: "ann", Status: bus.Revoked, CreatedAt: earlier},
		{NKey: "ann-new", Handle: "ann", Status: bus.Active, CreatedAt: now},
		{NKey: "bob-new", Handle: "bob", Status: bus.Revoked, CreatedAt: now},
		{NKey: "bob-old", Handle: "bob", Status: bus.Revoked, CreatedAt: earlier},
		{NKey: "cy", Handle: "cy", Status: bus.Active, ExpiresAt: &earlier},
	}
	shop := bus.AccountAccess{Account: "shop"}
	grants := []bus.GrantInfo{{AccountAccess: shop, NKey: "ann-new", Status: bus.Active}, {AccountAccess: shop, NKey: "bob-new", Status: bus.Revoked}}

	var got []string
	for _, row := range withAccounts(listUsers(users, now), accountsByUser(grants)) {
		got = append(got, fmt.Sprintf("%s %s %v", row.NKey, row.State, row.Accounts))
	}
	slices.Sort(got)
	if want := []string{"ann-new active [shop]", "bob-new revoked []", "cy expired []"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
