package accessplan

import (
	"fmt"
	"slices"
	"testing"
)

// A plan promises the new role of a group to its members, but not to one whom the same file revokes.
func TestGroupsGiveNothingToRevokedUsers(t *testing.T) {
	for status, wantsRole := range map[string]bool{"active": true, "revoked": false} {
		s := newShop()
		s.signIn("ann", publishing("carts"))
		users := fmt.Sprintf("users: {ann: {key: %s, status: %s}}", s.user("ann").SignPub.NKey(), status)
		plan, err := s.plan(shopSSO+"groups: {dev: {ops: owner}}}\n"+users, Options{MaxLosingAccess: 1})
		if err != nil {
			t.Fatal(err)
		}
		changesRole := func(step Step) bool {
			return slices.ContainsFunc(step.Effects, func(e Effect) bool { return e.User == "ann" && len(e.Rooms) > 0 })
		}
		if got := slices.ContainsFunc(plan.Steps, changesRole); got != wantsRole {
			t.Errorf("%s: the plan changes her role: %t", status, got)
		}
	}
}
