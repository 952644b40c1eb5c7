package accessplan

import (
	"slices"
	"testing"
)

// A plan says what a member of two groups loses, and who that is. It is silent if one group has all that the other gives.
func TestPlanWarnsOfGroupLosses(t *testing.T) {
	for analysts, want := range map[string][]string{
		"{publish: {allow: [reports]}, subscribe: {allow: ['>']}}":        {"in account shop, a member of analysts and dev loses the grant of dev: allow publish carts; today that is ann"},
		"{publish: {allow: [reports, carts]}, subscribe: {allow: ['>']}}": nil,
	} {
		s := newShop()
		s.signIn("ann", publishing("carts"))
		s.user("ann").Account.Groups = []string{"analysts", "dev"}
		plan, err := s.plan(shopSSO+"groups: {analysts: {}, dev: {ops: writer}}}\n"+
			"accounts: {shop: {groups: {dev: {publish: {allow: [carts]}}, analysts: "+analysts+"}}}", Options{})
		if err != nil || !slices.Equal(plan.Warnings, want) {
			t.Errorf("%s: %q, %v", analysts, plan.Warnings, err)
		}
	}
}
