package accessplan

import (
	"fmt"
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/access/accessfile"
)

// Several files count as one. An entry that two files define is refused, with both places in the error, and
// every mistake names its own file and line.
func TestMergeFiles(t *testing.T) {
	const v3 = "version: 3\n"
	for name, c := range map[string]struct {
		files []string
		want  string
	}{
		"one account in two": {
			[]string{v3 + "users:\naccounts: {shop: {users: {ann: full}}}", v3 + "accounts: {shop: {users: {bob: full}}}", v3 + "tests: {bob: cannot publish ops}"},
			"grant account shop to ann: full; grant account shop to bob: full",
		},
		"a user of another file": {
			[]string{"rooms: {ops: {members: {zoe: reader}}}", "users: {zoe: {}}\ntests: {zoe: can subscribe ops}"}, "invite zoe as member",
		},
		"a user":    {[]string{"users: {ann: {}}", "users: {bob: {}}", "users:\n  zoe: {}\n  bob: {}"}, "c:3: user bob is already defined at b:1"},
		"a room":    {[]string{"rooms: {ops: {}}", "\nrooms: {ops: {}}"}, "b:2: room ops is already defined at a:1"},
		"sso":       {[]string{"sso: {issuer: none}", "sso: {issuer: none}"}, "b:1: the section sso is already defined at a:1"},
		"a version": {[]string{v3 + "users: {ann: {}}", "users: {bob: {}}"}, "b:1: the file has version 1, and a has version 3: all files need the same version"},
		"a grant": {
			[]string{v3 + "accounts: {shop: {users: {ann: full}}}", v3 + "accounts:\n  shop:\n    users: {ann: full}"},
			"b:4: the grant of ann for account shop is already defined at a:2",
		},
		"the grant of a group": {
			[]string{v3 + "accounts: {shop: {groups: {dev: full}}}", v3 + "accounts: {shop: {groups: {dev: full}}}"},
			`b:2: the grant of group "dev" for account shop is already defined at a:2`,
		},
		"an invite": {
			[]string{v3 + "invites: [{handles: web-*, uses: 1}]", v3 + "invites:\n- {handles: db-*, uses: 1}\n- {handles: web-*, uses: 2}"},
			`b:4: an invite for "web-*" is already defined at a:2`,
		},
		"a mistake in the third": {
			[]string{"users:\n\n\n  ann: {}", "users: {bob: {}}", "rooms:\n  ops:\n    members: {nobody: reader}"},
			"c:3: nobody in ops: there is no such user in the cluster or in the file",
		},
		"a mistake in an invite": {
			[]string{v3 + "invites: [{handles: web-*, uses: 1, rooms: {ops: reader}}]", v3 + "invites:\n- {handles: db-*, uses: 1, rooms: {none: reader}}"},
			"b:3: the reusable invite for db-* names room none, which does not exist",
		},
		"a test that fails": {[]string{"users:\n\n  ann: {}", "tests:\n- ann: can publish ops"}, `b:2: the test "ann: can publish ops" fails`},
	} {
		if got := planMerged(t, c.files); got != c.want {
			t.Errorf("%s:\n%s\nwant:\n%s", name, got, c.want)
		}
	}
}

// planMerged returns the steps for files that are called a, b and so on, or the error.
func planMerged(t *testing.T, texts []string) string {
	var parts []accessfile.File
	for i, text := range texts {
		part, err := accessfile.ParseNamed(fmt.Sprintf("%c", 'a'+i), strings.NewReader(text))
		if err != nil {
			t.Fatal(err)
		}
		parts = append(parts, part)
	}
	s := newShop()
	s.user("ann")
	s.user("bob")
	var plan Plan
	f, err := accessfile.Merge(parts...)
	if err == nil {
		plan, err = makeTestPlan(f, s.State, Options{})
	}
	if err != nil {
		return strings.TrimPrefix(err.Error(), accessfile.NothingChanged)
	}
	var steps []string
	for _, step := range plan.Steps {
		steps = append(steps, step.Description)
	}
	return strings.Join(steps, "; ")
}
