package accessfile

import (
	"fmt"
	"strings"
	"testing"
)

// A large file is read completely, and as strictly as a small one.
func TestLargeFileIsParsedStrictly(t *testing.T) {
	var users, members strings.Builder
	for i := range 300 {
		fmt.Fprintf(&users, "  host-%d: {role: member}\n", i)
		fmt.Fprintf(&members, "      host-%d: writer\n", i)
	}
	parse := func(lastUser, lastMember string) (File, error) {
		return Parse(strings.NewReader("users:\n" + users.String() + lastUser + "rooms:\n  a:\n    members: &all\n" + members.String() +
			lastMember + "  b:\n    members: *all\n"))
	}
	f, err := parse("  bare:\n", "")
	if _, bare := f.Users["bare"]; err != nil || !bare || len(f.Users) != 301 || len(f.Rooms["a"].Members) != 300 ||
		len(f.Rooms["b"].Members) != 300 || f.Rooms["b"].Members["host-299"] != "writer" {
		t.Errorf("%d users, and %d and %d members: %v", len(f.Users), len(f.Rooms["a"].Members), len(f.Rooms["b"].Members), err)
	}
	for _, bad := range []struct{ user, member, want string }{
		{"  host-0: {role: admin}\n", "", "host-0"},
		{"", "      host-1: owner\n", "host-1"},
		{"  last: {rolle: admin}\n", "", "rolle"},
	} {
		if _, err := parse(bad.user, bad.member); err == nil || !strings.Contains(err.Error(), bad.want) {
			t.Errorf("%q: got %v, want an error about %s", bad.user+bad.member, err, bad.want)
		}
	}
}

// An entry overrules the one that a merge key brings in, and an earlier merged mapping overrules a later one.
func TestOwnEntryOverrulesMergedOne(t *testing.T) {
	f, err := Parse(strings.NewReader(`version: 3
accounts:
  dev: {users: &team {ann: full, bob: full, cy: full}}
  shop: {users: {<<: [{bob: subscribe-only}, *team], ann: read-only}}
tests: {ann: can publish a in dev, ann: cannot publish a in shop}
`))
	users := f.Accounts["shop"].Users
	if err != nil || users["ann"].Access != "read-only" || users["bob"].Access != "subscribe-only" || users["cy"].Access != "full" || len(f.Tests) != 2 {
		t.Errorf("%+v, %d tests: %v", users, len(f.Tests), err)
	}
}
