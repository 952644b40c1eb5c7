package accessplan

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
)

// stateWithGrants is testState with grants. For the account shop, bob has full access, carl may subscribe and has it as his default
// account, and eve has it through a group. ann has billing for eight hours.
func stateWithGrants(t *testing.T) (State, map[string]string) {
	t.Helper()
	s, keys := testState(t)
	s.Invites = s.Invites[2:]
	grant := func(h bus.Handle, account bus.AppAccount, mode bus.AccountMode, by string) bus.GrantInfo {
		g := bus.GrantInfo{Handle: h, NKey: keys[string(h)], GrantedBy: by}
		g.Account, g.Mode = account, mode
		return g
	}
	s.Grants = []bus.GrantInfo{
		grant("bob", "shop", bus.AccountFull, "direct"), grant("carl", "shop", bus.AccountSubscribeOnly, "direct"),
		grant("eve", "shop", bus.AccountFull, bus.SSOActor), grant("ann", "billing", bus.AccountFull, "direct"),
	}
	s.Grants[3].ExpiresAt = new(testNow.Add(8 * time.Hour))
	s.Users[2].DefaultAccount = "shop"
	return s, keys
}

func planSteps(text string, s State, o Options) (steps []string, err error) {
	f, err := accessfile.Parse(strings.NewReader(text))
	if err != nil {
		return nil, err
	}
	plan, err := makeTestPlan(f, s, o)
	for _, step := range plan.Steps {
		if !strings.HasPrefix(step.Description, "suspend ") {
			steps = append(steps, map[bool]string{true: "-", false: "+"}[step.Revokes]+step.Description)
		}
	}
	return steps, err
}

// A file changes the grants that it names, and no mistake in a file gives more access.
func TestPlanAccounts(t *testing.T) {
	s, keys := stateWithGrants(t)
	prune := Options{Prune: true, MaxLosingAccess: 100}
	const v3, admins = "version: 3\n", "users: {root: {role: admin}}\n"
	for name, c := range map[string]struct {
		file  string
		o     Options
		steps []string
		wrong string
	}{
		"as it is":         {file: v3 + "accounts: {shop: {users: {bob: full, carl: {access: subscribe-only}}}}"},
		"older file":       {file: "version: 2\nusers: {root: {role: admin}, carl: {}}", o: prune},
		"account in older": {file: "version: 2\naccounts: {shop: {}}", wrong: "need version: 3"},
		"narrowing first": {
			file:  v3 + "accounts: {shop: {users: {ann: full, bob: {publish: {allow: [orders.>]}}}}}",
			steps: []string{"-grant account shop to bob: allow publish orders.>", "+grant account shop to ann: full"},
		},
		"expiry": {
			file:  v3 + "accounts: {shop: {users: {bob: {access: full, expires: 2027-01-01T00:00Z}}}, billing: {users: {ann: full}}}",
			steps: []string{"-grant account shop to bob: full, until 2027-01-01T00:00:00Z", "+grant account billing to ann: full"},
		},
		"past expiry": {
			file:  v3 + "accounts: {shop: {users: {bob: {access: full, expires: 2020-01-01}, ann: {access: full, expires: 2020-01-01}}}}",
			steps: []string{"-revoke account shop of bob"},
		},
		"prune spares groups and other accounts": {
			file: v3 + admins + "accounts: {shop: {users: {carl: subscribe-only}}}", o: prune, steps: []string{"-revoke account shop of bob"},
		},
		"new user with a default": {
			file:  v3 + "users: {new: {key: " + keys["new"] + ", default_account: shop}}\naccounts: {shop: {users: {new: full}}}",
			steps: []string{"+add user new as member", "+grant account shop to new: full, as their default"},
		},
		"default removed":       {file: v3 + "users: {carl: {}}", steps: []string{"+remove the default account shop of carl"}},
		"default without grant": {file: v3 + "users: {root: {role: admin, default_account: shop}}"},
		"default and rooms": {
			file: v3 + "users: {bob: {default_account: shop}}\naccounts: {shop: {users: {bob: full}}}", wrong: "a user cannot have both",
		},
		"rooms and default": {file: "rooms: {plain: {members: {ann: owner, carl: reader}}}", wrong: "a user cannot have both"},
		"no rights":         {file: v3 + "accounts: {shop: {users: {ann: {}}}}", wrong: "needs access"},
		"only an expiry":    {file: v3 + "accounts: {shop: {users: {ann: {expires: 2027-01-01}}}}", wrong: "needs access"},
		"no value":          {file: v3 + "accounts: {shop: {users: {ann: }}}", wrong: "ann has no value"},
		"empty allow":       {file: v3 + "accounts: {shop: {users: {ann: {publish: {allow: [], deny: [a]}}}}}", wrong: "would allow everything"},
		"missing allow":     {file: v3 + "accounts: {shop: {users: {ann: {publish: {allow: , deny: [a]}}}}}", wrong: "allow has no value"},
		"missing comma":     {file: v3 + "accounts: {shop: {users: {ann: {publish: {deny: [a b]}}}}}", wrong: "must be one subject"},
		"misspelt field":    {file: v3 + "accounts: {shop: {users: {ann: {access: full, expire: 2027-01-01}}}}", wrong: "did you mean expires"},
		"misspelt mode":     {file: v3 + "accounts: {shop: {users: {ann: readonly}}}", wrong: "full, read-only, subscribe-only or patterns"},
		"full and patterns": {file: v3 + "accounts: {shop: {users: {ann: {access: full, publish: {deny: [a]}}}}}", wrong: "can't be combined with subject patterns"},
		"unknown user":      {file: v3 + "accounts: {shop: {users: {nobody: full}}}", wrong: "who is not a user"},
		"unlisted group":    {file: v3 + "accounts: {shop: {groups: {dev: full}}}", wrong: "missing from sso.groups"},
		"chosen handle":     {file: v3 + "users: {eve: {}}\naccounts: {billing: {users: {eve: full}}}", wrong: "chose this username"},
	} {
		steps, err := planSteps(c.file, s, c.o)
		if (err != nil) != (c.wrong != "") || (err != nil && !strings.Contains(err.Error(), c.wrong)) || !slices.Equal(steps, c.steps) {
			t.Errorf("%s: steps %q, error %v; want %q, %q", name, steps, err, c.steps, c.wrong)
		}
	}
}

// An export has version 3 only if there are grants, and applying it changes nothing.
func TestExportAccounts(t *testing.T) {
	without, _ := testState(t)
	if got := Export(without).Version; got != 2 {
		t.Errorf("a cluster without grants is exported as version %d", got)
	}
	s, _ := stateWithGrants(t)
	s.Grants = slices.Delete(s.Grants, 2, 3)
	s.Grants[0].AccountRights = bus.AccountRights{Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Allow: []string{"*.new", ">"}}}
	s.SSO = bus.SSOSettings{Issuer: "https://id.example.org", Client: "unibus", Lasts: 60, SignIn: 60, Groups: []bus.SSOGroup{{
		Group: "dev", Accounts: []bus.AccountAccess{{Account: "shop", Mode: bus.AccountFull}},
	}}}
	text, err := Export(s).Bytes()
	if err != nil {
		t.Fatal(err)
	}
	for _, line := range []string{"version: 3", "carl: {access: subscribe-only, subscribe: {allow: ['> >']}}", "default_account: shop", "bob: {publish: {allow: ['*.new', '>']}, subscribe: {allow: ['>']}}", "dev: full"} {
		if !strings.Contains(string(text), line) {
			t.Errorf("no %q in:\n%s", line, text)
		}
	}
	if steps, err := planSteps(string(text), s, Options{Prune: true}); err != nil || len(steps) > 0 {
		t.Errorf("applying the export: %q, %v", steps, err)
	}
	// The accounts of a group stay unless the file names the account.
	const sso = "sso: {issuer: 'https://id.example.org', client: unibus, sign_in: 1m, groups: {dev: {}}}\n"
	for file, want := range map[string]int{"version: 2\n" + sso: 0, "version: 3\n" + sso: 0, "version: 3\n" + sso + "accounts: {shop: {}}": 1} {
		if steps, err := planSteps(file, s, Options{}); err != nil || len(steps) != want {
			t.Errorf("%s: %q, %v", file, steps, err)
		}
	}
}

// An entry states the limit of connections too. A plan names a limit that is added, changed or removed, and an export keeps it.
func TestPlanConnectionLimits(t *testing.T) {
	s, _ := stateWithGrants(t)
	s.Grants = slices.Delete(s.Grants, 2, 3)
	s.Grants[0].MaxConnections = 5
	users := func(entries string) string { return "version: 3\naccounts: {shop: {users: {" + entries + "}}}" }
	exported, err := Export(s).Bytes()
	if err != nil || !strings.Contains(string(exported), "bob: {access: full, max_connections: 5}") {
		t.Fatalf("%v\n%s", err, exported)
	}
	const sso = "version: 3\nsso: {issuer: 'https://id.example.org', client: unibus, groups: {dev: {}}}\n"
	for _, c := range []struct{ file, step, wrong string }{
		{file: string(exported)},
		{file: users("bob: {access: full, max_connections: 1}"), step: "-grant account shop to bob: full, at most 1 connection"},
		{file: users("bob: {access: full, max_connections: 6}"), step: "+grant account shop to bob: full, at most 6 connections"},
		{file: users("bob: full"), step: "+grant account shop to bob: full, no limit of connections"},
		{file: users("ann: {access: full, max_connections: 2}"), step: "+grant account shop to ann: full, at most 2 connections"},
		{file: users("bob: {access: full, max_connections: 0}"), wrong: "at least 1"},
		{file: users("bob: {access: full, max_connections: -1}"), wrong: "from 1 to 1000000"},
		{file: users("bob: {access: full, max_connections: }"), wrong: "has no value"},
		{file: users("bob: {max_connections: 5}"), wrong: "needs access"},
		{file: sso + "accounts: {shop: {groups: {dev: {access: full, max_connections: 5}}}}", wrong: "sign-on group cannot have max_connections"},
		{
			file:  "version: 3\ninvites: [{handles: web-*, uses: 2, accounts: {shop: {access: full, max_connections: 5}}}]",
			wrong: "invite's grant cannot have max_connections",
		},
	} {
		steps, err := planSteps(c.file, s, Options{})
		if (err != nil) != (c.wrong != "") || !strings.Contains(fmt.Sprint(err), c.wrong) || strings.Join(steps, "\n") != c.step {
			t.Errorf("%s: steps %q, error %v; want %q, %q", c.file, steps, err, c.step, c.wrong)
		}
	}
}
