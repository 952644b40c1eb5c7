package accessplan

import (
	"context"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/cli/unibusctl/internal/access/grantcheck"
)

// stateWithGroup is stateWithGrants in which eve has shop through the group dev. groupSection is the matching part of a file.
func stateWithGroup(t *testing.T, rights bus.AccountRights) (s State, groupSection string) {
	t.Helper()
	s, _ = stateWithGrants(t)
	s.SSO = bus.SSOSettings{Issuer: "https://id.example.org", Client: "unibus", Lasts: 60, SignIn: 60, Groups: []bus.SSOGroup{{
		Group: "dev", Accounts: []bus.AccountAccess{{Account: "shop", AccountRights: rights}},
	}}}
	s.Users[3].Account = &bus.Account{Issuer: s.SSO.Issuer, Client: s.SSO.Client, Groups: []string{"dev"}}
	s.Grants[2].AccountRights = rights
	s.DeclaredAccounts = map[bus.AppAccount]bus.AppAccountInfo{"shop": {}, "billing": {}}
	return s, "sso: {issuer: 'https://id.example.org', client: unibus, sign_in: 1m, groups: {dev: {}}}\n"
}

// A test of an account is about the grant that the user has once the file is applied.
func TestFileTestsOfAccounts(t *testing.T) {
	s, sso := stateWithGroup(t, bus.AccountRights{Mode: bus.AccountFull})
	bob := func(entry string) string { return "accounts: {shop: {users: {bob: " + entry + "}}}\n" }
	star, leaking := bob("{subscribe: {allow: [orders.*]}}"), bob("{subscribe: {allow: [orders.*, orders.*.created]}}")
	for _, c := range []struct {
		file, test string
		prune      bool
		wrong      string
	}{
		{test: "bob: can publish $KV.carts.x in shop"},
		{test: "bob: cannot publish orders.new in shop", wrong: "the server accepts it"},
		{test: "bob: can publish orders.new in billing", wrong: "bob would have no access to account billing"},
		{test: "bob: cannot publish orders.new in billing"},
		{test: "carl: cannot subscribe $KV.carts.> in shop"},
		{test: "carl: can publish orders.new in shop", wrong: "the server refuses it"},
		{file: star, test: "bob: can subscribe orders.new in shop"},
		{file: star, test: "bob: cannot subscribe orders.eu.card in shop"},
		{file: star, test: "bob: cannot subscribe orders.> in shop", wrong: "left out: orders.*.>"},
		{file: leaking, test: "bob: cannot subscribe orders.eu.card in shop", wrong: "a subscription to orders.> receives"},
		{file: leaking, test: "bob: can subscribe orders.eu.card in shop", wrong: "the server refuses it"},
		{file: bob("{access: full, expires: 2020-01-01}"), test: "bob: cannot publish a in shop"},
		{file: "users: {bob: {status: suspended}}\n", test: "bob: cannot publish a in shop"},
		{file: "accounts: {shop: {}}\n", test: "bob: can publish a in shop"},
		{file: "users: {root: {role: admin}, bob: {}}\naccounts: {shop: {}}\n", prune: true, test: "bob: cannot publish a in shop"},
		{test: "eve: can publish a in shop"},
		{file: sso + "accounts: {shop: {groups: {dev: subscribe-only}}}\n", test: "eve: [cannot publish a in shop, can subscribe a in shop]"},
		{file: sso + "accounts: {shop: {}}\n", test: "eve: cannot subscribe a in shop"},
		{test: "bob: cannot publish a in shpo", wrong: "does not exist"},
		{test: "nobody: cannot publish a in shop", wrong: "does not exist"},
		{test: "bob: cannot publish orders.* in shop", wrong: "you can't publish to a wildcard"},
		{test: "bob: cannot subscribe orders* in shop", wrong: "needs one subject"},
		{test: "bob: can publish $KV.carts.x", wrong: "write SUBJECT in ACCOUNT"},
		{test: "bob: [can read a.> in shop, can write a in shop, can delete stream A in shop, cannot read a in billing]"},
		{test: "carl: cannot write a in shop"},
		{test: "carl: cannot read a in shop", wrong: "carl can, by subscribing to a"},
		{file: star, test: "bob: cannot read a in shop", wrong: "bob possibly can"},
		{file: star, test: "bob: can read a in shop", wrong: "bob possibly can"},
		{file: "users: {bob: {status: suspended}}\n", test: "bob: cannot read a in shop"},
		{test: "bob: can read ops", wrong: "invalid test"},
		{test: "bob: cannot read stream a.b in shop", wrong: "invalid test"},
		{test: "bob: cannot read a* in shop", wrong: "needs one subject"},
		{test: "bob: can publish a on shop", wrong: "invalid test"},
	} {
		_, err := planSteps("version: 3\n"+c.file+"tests: {"+c.test+"}", s, Options{Prune: c.prune, MaxLosingAccess: 100})
		if (err != nil) != (c.wrong != "") || (err != nil && !strings.Contains(err.Error(), c.wrong)) {
			t.Errorf("%s%s: %v, want %q", c.file, c.test, err, c.wrong)
		}
	}
	if _, err := accessfile.Parse(strings.NewReader("version: 2\ntests: {bob: cannot publish a in shop}")); err == nil {
		t.Error("a file whose plan reads no grants may test them")
	}
}

// A "cannot" test fails if the user can reach the messages from another account, and says how to close that route.
func TestFileTestsFollowShares(t *testing.T) {
	s, _ := stateWithGrants(t)
	share := []bus.AppShareInfo{{From: "billing", To: "shop", Kind: bus.ShareSubjects, Subject: "pay.>"}}
	s.DeclaredAccounts = map[bus.AppAccount]bus.AppAccountInfo{"shop": {Shares: share}, "billing": {Shares: share}}
	s.ReadTestedStreams(t.Context(), func(_ context.Context, account bus.AppAccountInfo, _ bool, _ ...string) grantcheck.Streams {
		return grantcheck.NamedStreams(account, true /* isComplete */)
	}, accessfile.Tests{{Account: "billing", Verb: grantcheck.Read, Subject: "pay.salary"}})

	const test = "tests: {bob: cannot read pay.salary in billing}"
	const want = "bob can, by subscribing to pay.salary in account shop, through a share. To rule that out in account shop, deny subscribing to pay.salary"
	if _, err := planSteps("version: 3\n"+test, s, Options{}); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want %q", err, want)
	}

	const closed = "version: 3\naccounts: {shop: {users: {bob: {publish: {allow: [a]}, subscribe: {deny: [pay.salary]}}}}}\n"
	if _, err := planSteps(closed+test, s, Options{MaxLosingAccess: 100}); err != nil {
		t.Errorf("with the route closed: %v", err)
	}

	s.DeclaredAccounts = nil
	if _, err := planSteps("version: 3\n"+test, s, Options{}); err == nil || !strings.Contains(err.Error(), "can't be checked") {
		t.Errorf("without the list of shares: %v", err)
	}
}

// A forgotten dash joins two subjects, and an MQTT wildcard makes a rule or a test miss its target.
func TestPlanWarnsOfTypingMistakes(t *testing.T) {
	s, _ := stateWithGrants(t)
	f, err := accessfile.Parse(strings.NewReader(`version: 3
accounts:
  shop:
    users:
      bob:
        publish: {allow: [a], deny: ["hr.#"]}
        subscribe:
          deny:
            - pay.>
              secrets.>
tests: {bob: cannot publish legal.# in shop}
`))
	if err != nil {
		t.Fatal(err)
	}

	plan, err := makeTestPlan(f, s, Options{MaxLosingAccess: 100})
	for _, want := range []string{`"hr.#" matches only`, "only in the queue group secrets.>", `"legal.#" matches only`} {
		if err != nil || !strings.Contains(strings.Join(plan.Notes, "\n"), want) {
			t.Errorf("no warning %q in %q, %v", want, plan.Notes, err)
		}
	}
}

// An open invite that stays valid gives its user access, even if the file doesn't list that account.
func TestFileTestsCountKeptInvites(t *testing.T) {
	s := stateWithInvitedReader(t)
	s.Invites[0].Accounts[0].AccountRights = bus.AccountRights{Mode: bus.AccountFull}
	for _, c := range []struct{ file, test, wrong string }{
		{test: "zoe: cannot publish a in shop", wrong: "the server accepts it"},
		{test: "zoe: cannot read a in shop", wrong: "zoe can"},
		{test: "zoe: [can publish a in shop, cannot publish a in billing]"},
		{file: "users: {zoe: {default_account: shop}}\n", test: "zoe: cannot publish a in shop", wrong: "the server accepts it"},
		{file: "users: {zoe: {}}\n", test: "zoe: cannot publish a in shop"}, // the plan replaces the invite
	} {
		_, err := planSteps("version: 3\n"+c.file+"tests: {"+c.test+"}", s, Options{})
		if (err != nil) != (c.wrong != "") || (err != nil && !strings.Contains(err.Error(), c.wrong)) {
			t.Errorf("%s%s: %v, want %q", c.file, c.test, err, c.wrong)
		}
	}
}

// Where versions of nats-server differ, a test is about those that the cluster runs.
func TestFileTestsFollowTheServers(t *testing.T) {
	s, _ := stateWithGrants(t)
	for _, c := range []struct {
		patterns, test string
		needsStrict    bool
	}{
		{"allow: [a.*]", "can subscribe a.>", false},
		{"allow: [a.*]", "cannot subscribe a.>", true},
		{"allow: [a.*, a.*.b]", "cannot subscribe a.b.c", true},
		{"allow: [a.>], deny: [a.*]", "can subscribe a.>", true},
		{"allow: [a.>], deny: [a.*]", "cannot subscribe a.>", false},
	} {
		file := "version: 3\naccounts: {shop: {users: {bob: {subscribe: {" + c.patterns + "}}}}}\ntests: {bob: " + c.test + " in shop}"
		for _, isStrict := range []bool{false, true} {
			s.DeclaredAccounts = map[bus.AppAccount]bus.AppAccountInfo{"shop": {StrictWildcards: isStrict}}
			if _, err := planSteps(file, s, Options{MaxLosingAccess: 100}); (err == nil) != (isStrict == c.needsStrict) {
				t.Errorf("%s, %s, strict servers %t: %v", c.patterns, c.test, isStrict, err)
			}
		}
	}
}

// The plan warns of each pattern that leaks, wherever the file has it, and of no other.
func TestPlanWarnsOfLeaks(t *testing.T) {
	s, sso := stateWithGroup(t, bus.AccountRights{Mode: bus.AccountFull})
	for allow, want := range map[string]int{"[orders.*, orders.eu.>]": 3, "[orders.*, _INBOX.>]": 0} {
		grant := "{publish: {allow: ['>']}, subscribe: {allow: " + allow + "}}"
		f, err := accessfile.Parse(strings.NewReader("version: 3\n" + sso + "accounts: {shop: {users: {bob: " + grant + "}, groups: {dev: " + grant + "}}}\n" +
			"invites: [{handles: web-*, uses: 2, accounts: {shop: " + grant + "}}]"))
		if err != nil {
			t.Fatal(err)
		}
		plan, err := makeTestPlan(f, s, Options{})
		if got := strings.Count(strings.Join(plan.Notes, "\n"), "orders.> receive orders.*.>"); err != nil || got != want || plan.ManualFixes > 0 {
			t.Errorf("%s: %q, %v; want %d warnings", allow, plan.Notes, err, want)
		}
	}
}

// Sorting the patterns of a user or of a group is no change.
func TestOrderOfPatternsIsNoChange(t *testing.T) {
	rights := bus.AccountRights{Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Allow: []string{"b", "a"}}}
	s, sso := stateWithGroup(t, rights)
	s.Grants[0].AccountRights = rights
	file := "version: 3\n" + sso + "accounts: {shop: {users: {bob: {publish: {allow: [a, b]}}}, groups: {dev: {publish: {allow: [a, b]}}}}}"
	if steps, err := planSteps(file, s, Options{}); err != nil || len(steps) > 0 {
		t.Errorf("%q, %v", steps, err)
	}
}
