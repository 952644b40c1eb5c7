package access_test

import (
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

func describeKind(k bus.UserKind) string {
	var words []string
	for word, applies := range map[string]bool{
		"hook": k.IsHook(), "host": k.IsHost(), "sso": k.UsesSSO(), "machine": k.IsMachine(),
		"connects": k.MayConnect(), "joins": k.MayJoinRooms(), "changed": k.MayBeChanged(), "reclaimed": k.MayBeReclaimed(),
		"pruned": k.MayBePruned(), "paged": k.MayBePaged(), "responds": k.MustRespond(),
	} {
		if applies {
			words = append(words, word)
		}
	}
	slices.Sort(words)
	return strings.Join(words, " ")
}

// Each kind of user may do exactly this, and the API's description of a user gives the same kind as their record.
func TestUserKinds(t *testing.T) {
	enrolled, account := &record.Enrollment{Invite: "0123"}, new(bus.Account)
	for name, c := range map[string]struct {
		user record.User
		want string
	}{
		"person":         {record.User{Role: bus.Member}, "changed connects joins paged pruned"},
		"machine":        {record.User{Role: bus.Member, Machine: true}, "changed connects joins machine pruned responds"},
		"single sign-on": {record.User{Role: bus.Admin, Account: account}, "changed connects joins paged sso"},
		"hook":           {record.User{Role: bus.Member, Hook: &record.Hook{Room: "ops", Name: "ci"}}, "hook"},

		"host":             {record.User{Role: bus.Member, Enrollment: enrolled, Machine: true}, "changed connects host joins machine reclaimed responds"},
		"unmarked host":    {record.User{Role: bus.Member, Enrollment: enrolled}, "changed connects host joins paged reclaimed"},
		"host made admin":  {record.User{Role: bus.Admin, Enrollment: enrolled, Machine: true}, "changed connects joins machine pruned responds"},
		"host has sign-on": {record.User{Role: bus.Member, Enrollment: enrolled, Account: account}, "changed connects joins paged sso"},
	} {
		if got := describeKind(c.user.Kind()); got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
		if info := access.UserInfoOf(access.UserRevision{User: c.user}, c.user.CreatedAt); info.Kind() != c.user.Kind() {
			t.Errorf("%s in the API: %s, want %s", name, describeKind(info.Kind()), c.want)
		}
	}
	for want, m := range map[string]bus.MemberInfo{
		"hook": {Hook: "ci"}, "changed connects joins machine pruned responds": {Machine: true}, "changed connects joins paged pruned": {},
	} {
		if got := describeKind(m.Kind()); got != want {
			t.Errorf("%+v: %s, want %s", m, got, want)
		}
	}
}
