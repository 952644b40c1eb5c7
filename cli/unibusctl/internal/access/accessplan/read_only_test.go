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

func TestPlanReadOnly(t *testing.T) {
	s, _ := stateWithGrants(t)
	for _, c := range []struct {
		entry, want string
	}{
		{"read-only", "[-grant account shop to bob: read-only, private inbox _INBOX.bob]"},
		{"{access: read-only, presets: [read-bucket:carts]}", "read-only, preset read-bucket:carts, private inbox"},
		{"{access: read-only, publish: {allow: [orders.>]}}", "can't be combined with permission to publish"},
	} {
		steps, err := planSteps("version: 3\naccounts: {shop: {users: {bob: "+c.entry+"}}}", s, Options{})
		if got := fmt.Sprint(steps, err); !strings.Contains(got, c.want) {
			t.Errorf("%s: got %s, want %s", c.entry, got, c.want)
		}
	}
}

// stateWithInvitedReader is stateWithGrants with an open invite that gives zoe read-only access to shop, as her default account.
func stateWithInvitedReader(t *testing.T) State {
	s, _ := stateWithGrants(t)
	s.Invites = []bus.InviteInfo{{
		ID: "9f86d081884c7d65", Status: bus.InviteOpen, Role: bus.Member, Handle: "zoe", CreatedBy: "direct", ExpiresAt: testNow.Add(time.Hour),
		Accounts: []bus.AccountAccess{{Account: "shop", AccountRights: bus.ReadOnlyRights()}}, DefaultAccount: "shop",
	}}
	return s
}

func TestExportKeepsReadOnlyAndInvitedAccounts(t *testing.T) {
	s := stateWithInvitedReader(t)
	s.Grants = s.Grants[:2]
	s.Grants[0].AccountRights = bus.ReadOnlyRights().For("bob")
	s.Grants[0].Subscribe.Allow = []string{"orders.>"}
	exported, err := Export(s).Bytes()
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"zoe: read-only", "bob: {access: read-only, subscribe: {allow: [orders.>]}}"} {
		if !strings.Contains(string(exported), want) {
			t.Errorf("the export lacks %q:\n%s", want, exported)
		}
	}
	if steps, err := planSteps(string(exported), s, Options{Prune: true}); err != nil || len(steps) > 0 {
		t.Errorf("applying the export plans %q: %v", steps, err)
	}
}

// A new invite grants what the file lists, and an open one is replaced if it would grant anything else.
func TestPlanInvitedAccounts(t *testing.T) {
	const (
		zoe      = "version: 3\nusers: {root: {role: admin}, zoe: {default_account: shop}}\n"
		withdraw = "withdraw the invite of zoe"
		invite   = "invite zoe as member"
		reader   = "account shop: read-only, private inbox _INBOX.{handle}"
	)
	shop := func(entry string) string { return "accounts: {shop: {users: {zoe: " + entry + "}}}" }
	noInvite := func(s *State) { s.Invites = nil }
	for name, c := range map[string]struct {
		file          string
		edit          func(*State)
		prune, awaits bool
		want          []string
	}{
		"unchanged":         {file: zoe + shop("read-only")},
		"older file":        {file: "version: 2\nusers: {zoe: {}}"},
		"account not named": {file: zoe},
		"another account":   {file: zoe + "accounts: {billing: {users: {zoe: full}}}", awaits: true},
		"new":               {file: zoe + shop("read-only"), edit: noInvite, want: []string{invite, reader + ", as the default"}},
		"other permissions": {file: zoe + shop("subscribe-only"), want: []string{withdraw, invite, "account shop: subscribe-only, as the default"}},
		"no default":        {file: "version: 3\nusers: {zoe: {}}\n" + shop("read-only"), want: []string{withdraw, invite, reader}},
		"with an expiry":    {file: zoe + shop("{access: read-only, expires: 2030-01-01}"), awaits: true, want: []string{withdraw, invite}},
		"pruned":            {file: zoe + "accounts: {shop: {}}", prune: true, want: []string{withdraw, invite}},
	} {
		s := stateWithInvitedReader(t)
		if c.edit != nil {
			c.edit(&s)
		}
		f, err := accessfile.Parse(strings.NewReader(c.file))
		if err != nil {
			t.Fatal(name, err)
		}
		plan, err := makeTestPlan(f, s, Options{Prune: c.prune, MaxLosingAccess: 100})
		var got []string
		for _, step := range plan.Steps {
			if strings.Contains(step.Description, "zoe") {
				got = append(append(got, step.Description), step.Details...)
			}
		}
		if err != nil || !slices.Equal(got, c.want) || plan.AwaitsInvitee != c.awaits {
			t.Errorf("%s: got %q, want %q; awaits the user: %t; %v", name, got, c.want, plan.AwaitsInvitee, err)
		}
	}
}
