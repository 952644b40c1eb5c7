package accessplan

import (
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
)

// stateWithAuditors is testState in which bob is an auditor, and carl is one through the group security.
func stateWithAuditors(t *testing.T) (State, map[string]string) {
	t.Helper()
	s, keys := testState(t)
	s.Invites = s.Invites[2:]
	s.Users[1].Role = bus.Auditor
	s.Users[2].Role, s.Users[2].RoleGroup = bus.Auditor, "security"
	s.SSO = bus.SSOSettings{
		Issuer: "https://id.example.org", Client: "unibus", Lasts: 7 * 86400, SignIn: 7 * 86400,
		Groups: []bus.SSOGroup{{Group: "security", Rooms: []bus.InvitedRoom{}, Role: bus.Auditor}},
	}
	return s, keys
}

func TestPlanAuditors(t *testing.T) {
	s, keys := stateWithAuditors(t)
	const v3, sso = "version: 3\n", "sso: {issuer: 'https://id.example.org', client: unibus, groups: {security: {}}"
	const changesGroups = "-update the single sign-on settings"
	for name, c := range map[string]struct {
		file  string
		steps []string
		wrong string
	}{
		"as it is":              {file: v3 + "users: {bob: {role: auditor}, carl: {}}\n" + sso + ", auditors: [security]}"},
		"an older file":         {file: "version: 2\nusers: {bob: {}}\n" + sso + "}"},
		"an older file says so": {file: "version: 2\nusers: {bob: {role: member}}", steps: []string{"-make bob a member"}},
		"in an older file":      {file: "version: 2\nusers: {bob: {role: auditor}}", wrong: "version: 3"},
		"no longer":             {file: v3 + "users: {bob: {}}", steps: []string{"-make bob a member"}},
		"a former admin":        {file: v3 + "users: {ann: {role: auditor}}", steps: []string{"-make ann an auditor"}},
		"by key":                {file: v3 + "users: {eve: {key: " + keys["eve"] + ", role: auditor}}", steps: []string{"+make eve an auditor"}},
		"by name":               {file: v3 + "users: {carl: {role: auditor}}", wrong: "a name makes nobody an auditor"},
		"a group loses it":      {file: v3 + sso + "}", steps: []string{changesGroups}},
		"an unlisted group":     {file: v3 + sso + ", auditors: [audit]}", wrong: `"audit"`},
	} {
		steps, err := planSteps(c.file, s, Options{})
		switch {
		case c.wrong != "" && (err == nil || !strings.Contains(err.Error(), c.wrong)):
			t.Errorf("%s: %v, want %q", name, err, c.wrong)
		case c.wrong == "" && (err != nil || !slices.Equal(steps, c.steps)):
			t.Errorf("%s: %q %v, want %q", name, steps, err, c.steps)
		}
	}
}

// A plan must not call a former admin a member, if a group makes them an auditor.
func TestPlanOfAFormerAdminInAGroupOfAuditors(t *testing.T) {
	const file = "version: 3\nusers: {ann: {}}\nsso: {issuer: 'https://id.example.org', client: unibus, groups: {security: {}}"
	for end, want := range map[string]bus.Role{", auditors: [security]}": bus.Auditor, "}": bus.Member} {
		s, _ := stateWithAuditors(t)
		s.Users[0].Account = &bus.Account{Issuer: s.SSO.Issuer, Client: s.SSO.Client, Groups: []string{"security"}}
		f, err := accessfile.Parse(strings.NewReader(file + end))
		if err != nil {
			t.Fatal(err)
		}
		plan, err := makeTestPlan(f, s, Options{})
		if err != nil {
			t.Fatal(err)
		}
		var got bus.Role
		for _, step := range plan.Steps {
			for _, e := range step.Effects {
				if e.User == "ann" && e.Role != nil {
					got = e.Role.After
				}
			}
		}
		if got != want {
			t.Errorf("%q: ann ends as %q, want %q", end, got, want)
		}
	}
}

func TestExportAuditors(t *testing.T) {
	s, _ := stateWithAuditors(t)
	f := Export(s)
	if f.Version != 3 || f.Users["bob"].Role != bus.Auditor || !slices.Equal(f.SSO.Auditors, []string{"security"}) {
		t.Errorf("version %d, bob is %q, the groups are %q", f.Version, f.Users["bob"].Role, f.SSO.Auditors)
	}
}
