package accessplan

import (
	"context"
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/internal/control/admin"
)

// ssoRecorder records the SSO settings that a plan applies.
type ssoRecorder struct {
	admin.Accounts
	settings bus.SSOSettings
}

func (r *ssoRecorder) SetSSO(_ context.Context, to bus.SSOSettings) (bus.Change, error) {
	r.settings = to
	return bus.Change{Verified: true}, nil
}

// The sso section becomes one step, and none once it is applied. An export has the section but no SSO users, and
// --prune leaves those users alone.
func TestSSOSection(t *testing.T) {
	s, _ := testState(t)
	for i, u := range s.Users {
		if u.Handle == "bob" {
			s.Users[i].Account = &bus.Account{Groups: []string{"oncall"}}
		}
	}
	const head = "sso:\n  issuer: https://id.example.org\n  client: unibus\n"
	accounts := &ssoRecorder{}
	plan := func(text string, o Options) (string, Plan) {
		f, err := accessfile.Parse(strings.NewReader(text))
		o.Accounts = accounts
		var p Plan
		if err == nil {
			p, err = makeTestPlan(f, s, o)
		}
		if err != nil {
			return err.Error(), p
		}
		var steps []string
		for _, step := range p.Steps {
			steps = append(steps, step.Description)
		}
		return strings.Join(steps, "; "), p
	}
	for text, want := range map[string]string{
		head + "  groups: {oncall: {ops: writer}}\n":                                            "enable single sign-on with https://id.example.org",
		head + "  groups: {oncall: {vault: writer}}\n":                                          "which is encrypted",
		head + "  groups: {oncall: {old: writer}}\n":                                            "which is archived",
		head + "  groups: {oncall: {nowhere: writer}}\n":                                        "which does not exist",
		head + "  groups: {oncall: {ops: boss}}\n":                                              "a room role is reader, writer or owner",
		head + "  lasts: 8d\n":                                                                  "sso.lasts must be at least 10s and no longer than sso.sign_in",
		"sso: {issuer: http://id.example.org, client: unibus}\n":                                "it must be the https:// address",
		"sso:\n  issuer:\n  client: unibus\n":                                                   "issuer has no value",
		"sso: {client: unibus}\n":                                                               "issuer is missing",
		"sso: {issuer: none}\n":                                                                 "",
		head + "  params: nonce=1\n":                                                            "params",
		head + "  groups: {oncall: {fresh: reader}}\nrooms: {fresh: {members: {ann: owner}}}\n": "create room fresh, owned by ann; enable single sign-on with https://id.example.org",
		head + "  groups: {oncall: {later: reader}}\nusers: {ida: {}}\nrooms: {later: {members: {ida: owner}}}\n": "invite ida as member",
	} {
		if got, _ := plan(text, Options{}); !strings.Contains(got, want) || (want == "" && got != "") {
			t.Errorf("%s: %q, not %q", text, got, want)
		}
	}

	_, p := plan(head+"  lasts: 3d\n  sign_in: 30d\n  replace: false\n  groups: {oncall: {ops: writer}, dev: {}}\n", Options{})
	if _, err := p.Steps[0].Do(t.Context(), nil); err != nil || accounts.settings.Lasts != 3*86400 ||
		accounts.settings.SignIn != 30*86400 || !accounts.settings.NoReplace {
		t.Fatalf("%+v, %v", accounts.settings, err)
	}
	s.SSO = accounts.settings
	s.SSO.Groups = append(slices.Clone(s.SSO.Groups),
		bus.SSOGroup{Group: "before", Rooms: []bus.InvitedRoom{{Room: "old", Role: bus.Reader}}})
	out, err := Export(s).Bytes()
	if err != nil {
		t.Fatal(err)
	}
	if text := string(out); !strings.Contains(text, "lasts: 3d") || strings.Contains(text, "bob") {
		t.Errorf("exported:\n%s", out)
	}
	if got, _ := plan(string(out), Options{Prune: true}); got != "" {
		t.Errorf("the exported file changes %q", got)
	}
	if got, p := plan("sso: {issuer: none}\n", Options{}); got != "disable single sign-on" ||
		!slices.ContainsFunc(p.Steps, func(s Step) bool { return s.Revokes }) {
		t.Errorf("no provider: %q", got)
	}
}
