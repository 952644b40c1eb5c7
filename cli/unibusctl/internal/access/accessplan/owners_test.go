package accessplan

import (
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
)

var fullAccess = bus.AccountRights{Mode: bus.AccountFull}

// newOwnedShop returns a cluster in which ann owns the account shop. An admin has given bob his grant. The owners control
// that of dan, the service shop-web with its token and workload login, and the invite of shop-carol.
func newOwnedShop() *shop {
	s := newShop()
	s.grant("ann", bus.OwnerRights())
	s.grant("bob", fullAccess)
	s.grant("dan", fullAccess).Delegated = true

	web := s.user("shop-web")
	web.Home, web.DefaultAccount, web.Machine, web.KeyDisabled = "shop", "shop", true, true
	g := s.grant("shop-web", fullAccess)
	g.Delegated, g.Home, g.Machine, g.Default = true, true, true, true
	s.token("01", "shop-web", "ann")

	s.Issuers = []bus.IssuerInfo{{Name: "k8s", URL: "https://k8s.example"}}
	s.Workloads = []bus.WorkloadInfo{{
		Handle: "shop-web", NKey: s.user("shop-web").SignPub.NKey(), ID: tokenIDPadding + "02", Name: "pod", CreatedBy: "direct",
		Issuer: "k8s", Account: "shop", Claims: []bus.Claim{{Name: "sub", Value: "web"}},
	}}
	s.Invites = []bus.InviteInfo{{
		ID: "i1", Handle: "shop-carol", Role: bus.Member, Status: bus.InviteOpen, ExpiresAt: testNow.Add(time.Hour), Until: new(testNow.Add(48 * time.Hour)),
		Home: "shop", DefaultAccount: "shop", Accounts: []bus.AccountAccess{{Account: "shop", AccountRights: fullAccess}},
	}}
	return s
}

// asOwner turns s into what ann reads for an account file.
func (s *shop) asOwner() *shop {
	s.Caller, s.Account, s.MayChangeAccount, s.Rooms = "ann", "shop", true, nil
	return s
}

func acceptGrant(bus.Handle, bool, bus.GrantChange) error { return nil }

func exportText(t *testing.T, s State) string {
	t.Helper()
	text, err := Export(s).Bytes()
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func checkScreen(t *testing.T, screen string, want ...string) {
	t.Helper()
	for _, text := range want {
		if absent, mustLack := strings.CutPrefix(text, "!"); strings.Contains(screen, absent) == mustLack {
			t.Errorf("want %q in:\n%s", text, screen)
		}
	}
}

func TestClusterFileSparesWhatOwnersControl(t *testing.T) {
	s := newOwnedShop()
	exported := exportText(t, s.State)
	checkScreen(t, exported, "ann: owner", "bob: full", "!dan: full", "!shop-web", "!shop-carol")
	if err := validateBySchema(t, exported); err != nil {
		t.Error(err)
	}

	plan, err := s.plan(exported, Options{Prune: true, Strict: true})
	const spared = "--prune spares what account owners control: account shop (1 user, 1 invite, 2 grants)"
	if err != nil || len(plan.Steps) > 0 || plan.Refusal != nil || !slices.Contains(plan.Notes, spared) {
		t.Errorf("%v, %v, steps %+v, notes %q", err, plan.Refusal, plan.Steps, plan.Notes)
	}

	// A service that was handed over may still be in the file. Its owners' workload login stays, and so does the issuer.
	const stillListed = "users: {root: {role: admin}, ann: , bob: , dan: , shop-web: {key: @shop-web, machine: true}}\n" +
		"accounts: {shop: {users: {ann: owner, bob: full, dan: full, shop-web: full}}}"
	checkScreen(t, s.screen(stillListed, Options{Prune: true}), "issuer k8s is not in the file, and stays", "!\n- ", "!revoke", "!default account")
}

func TestClusterFileSparesAHomeUserWhomAnAdminHasRestricted(t *testing.T) {
	s := newOwnedShop()
	s.Grants[len(s.Grants)-1].Delegated = false
	if plan, err := s.plan(exportText(t, s.State), Options{Prune: true}); err != nil || len(plan.Steps) > 0 {
		t.Errorf("%v, steps %+v", err, plan.Steps)
	}
}

// An owner's revocation must not keep an admin from applying the file, which may have urgent changes.
func TestClusterFileStaysValidAfterOwnersEndGrant(t *testing.T) {
	s := newOwnedShop()
	web := s.user("shop-web")
	web.Home, web.DefaultAccount = "", ""
	exported := exportText(t, s.State)
	checkScreen(t, exported, "workload_logins", "!shop-web: full")

	i := slices.IndexFunc(s.Grants, func(g bus.GrantInfo) bool { return g.Handle == "shop-web" })
	ended := s.Grants[i]
	ended.Ended = true
	s.EndedGrants = append(s.EndedGrants, ended)
	s.Grants = slices.Delete(s.Grants, i, i+1)
	s.Workloads = nil

	plan, err := s.plan(exported, Options{Prune: true})
	if err != nil || len(plan.Steps) > 0 {
		t.Fatalf("%v, steps %+v", err, plan.Steps)
	}
	checkScreen(t, strings.Join(plan.Notes, "\n"), "the grant for account shop has ended")
}

func TestClusterFileChangesOwnersAndTakesGrantsBack(t *testing.T) {
	const takesBack = "takes the grant back from the owners of shop"
	for entries, want := range map[string][]string{
		"bob: owner":     {"change the grant of bob for account shop  [widens access]", "+ owner", "!" + takesBack},
		"ann: full":      {"change the grant of ann for account shop  [narrows access]", "- owner"},
		"dan: read-only": {"change the grant of dan", takesBack},
		"dan: full":      {"!dan"},

		"dan: {access: full, expires: 2001-01-01}": {"revoke account shop of dan", takesBack},
		"bob: {access: owner, presets: [call:a]}":  {"can't be combined with other permissions"},
	} {
		checkScreen(t, newOwnedShop().screen("accounts: {shop: {users: {"+entries+"}}}", Options{}), want...)
	}
}

func TestGroupCanBeOwner(t *testing.T) {
	s := newShop()
	s.signIn("eve", bus.OwnerRights())
	exported := exportText(t, s.State)
	checkScreen(t, exported, "dev: owner")
	if plan, err := s.plan(exported, Options{Prune: true}); err != nil || len(plan.Steps) > 0 {
		t.Errorf("%v, steps %+v", err, plan.Steps)
	}

	s = newShop()
	s.signIn("eve", fullAccess)
	checkScreen(t, s.screen(strings.Replace(exportText(t, s.State), "dev: full", "dev: owner", 1), Options{}), WideningMark, "+ owner")
}

func TestAccountFileRoundTrips(t *testing.T) {
	s := newOwnedShop().asOwner()
	for _, isTakenBack := range []bool{false, true} {
		s.Grants[len(s.Grants)-1].Delegated = !isTakenBack
		exported := exportText(t, s.State)
		checkScreen(t, exported, "dan: full", "shop-carol: {}", "generate_key: true", "pod:", "!ann", "!bob", "!issuers", "!key: U")

		f, err := accessfile.Parse(strings.NewReader(exported))
		if err != nil || f.CheckAccountFile("shop") != nil || validateBySchema(t, exported) != nil {
			t.Fatalf("%v, %v\n%s", err, f.CheckAccountFile("shop"), exported)
		}
		if screen := s.screen(exported, Options{Prune: true, Strict: true}); screen != "" {
			t.Errorf("the export differs from the state:\n%s\n%s", screen, exported)
		}
	}
}

func TestAccountFilePrunesOnlyWhatOwnersControl(t *testing.T) {
	const empty = "accounts: {shop: {}}"
	s := newOwnedShop().asOwner()
	checkScreen(t, s.screen(empty, Options{Prune: true}), "2 of 4 users would lose account shop", "--prune=2")

	plan, err := s.plan(empty, Options{Prune: true, MaxLosingAccess: 2})
	var steps []string
	for _, step := range plan.Steps {
		steps = append(steps, step.Description)
	}
	want := []string{"withdraw the invite of shop-carol", "revoke account shop of dan", "revoke account shop of shop-web"}
	if err != nil || !slices.Equal(steps, want) {
		t.Errorf("%v, steps %q", err, steps)
	}
	checkScreen(t, s.screen(empty, Options{Prune: true, MaxLosingAccess: 2}),
		"ends for good: token", "ends for good: workload login pod", "!dan is left without", "!takes the grant back")
	checkScreen(t, s.screen("accounts: {shop: {users: {dan: full, shop-web: full}}}", Options{Prune: true}), "revoke workload login pod of shop-web")
}

func TestAccountFileEntries(t *testing.T) {
	const service = "{generate_key: true, machine: true}"
	for _, c := range []struct {
		users, grants string
		want          []string
	}{
		{"shop-mail: " + service, "shop-mail: full", []string{"+ add service shop-mail to account shop: full  [widens access]"}},
		{"shop-eve: {}", "shop-eve: {access: full, expires: 2099-01-01T00:00Z}", []string{"invite shop-eve as member until 2099-01-01"}},
		{"shop-eve: {}", "shop-eve: {access: full, expires: 2001-01-01T00:00Z}", []string{"shop-eve is not added", "!invite"}},
		{"shop-eve: {}", "shop-eve: {access: full, max_connections: 2}", []string{"can't include `then` or max_connections"}},
		{"shop-eve: {}", "", []string{"shop-eve is new, and needs permissions"}},
		{"shop-carol: {}", "shop-carol: full", []string{"!invite"}},
		{"shop-carol: {}", "shop-carol: read-only", []string{"withdraw the invite of shop-carol", "+ invite shop-carol"}},
		{"mail: " + service, "mail: full", []string{"must begin with shop-"}},
		{"bob: {}", "", []string{"bob isn't a home user of account shop"}},
		{"", "ann: read-only", []string{"the entry of ann is skipped", "!grant"}},
		{"", "ann: owner", []string{"!ann"}},
		{"", "dan: owner", []string{"only an admin can appoint one"}},
		{"", "dan: read-only", []string{"~ change the grant of dan for account shop  [narrows access]", "!takes the grant back"}},
		{"", "bob: {access: full, expires: 2099-01-01, then: {access: read-only}}", []string{"can't have `then`"}},
		{"", "nobody: full", []string{"nobody, who is not a user"}},
	} {
		text := "users: {" + c.users + "}\naccounts: {shop: {users: {" + c.grants + "}}}"
		checkScreen(t, newOwnedShop().asOwner().screen(text, Options{CheckGrant: acceptGrant}), c.want...)
	}
}

func TestAccountFileStopsAtWhatTheCallerMayNotDo(t *testing.T) {
	const text = "accounts: {shop: {users: {dan: read-only}}}"
	forbid := func(bus.Handle, bool, bus.GrantChange) error { return bus.E(bus.Forbidden, "beyond your expiry") }
	s := newOwnedShop().asOwner()
	checkScreen(t, s.screen(text, Options{CheckGrant: forbid}), "you may not make all of these changes", "beyond your expiry")

	s.MayChangeAccount = false
	checkScreen(t, s.screen(text, Options{}), "change the grant of dan", "only an admin or an owner of account shop")
}

// What an admin grants through an account file stays the owners', but the file doesn't delegate the admin's own grants.
func TestAdminActsForOwnersInAccountFile(t *testing.T) {
	s := newOwnedShop().asOwner()
	s.Caller = "root"
	s.user("eve")

	delegates := map[bus.Handle]bool{}
	screen := s.screen("accounts: {shop: {users: {bob: read-only, dan: read-only, eve: full}}}",
		Options{CheckGrant: func(user bus.Handle, _ bool, request bus.GrantChange) error {
			delegates[user] = request.Delegate
			return nil
		}})
	if len(delegates) != 3 || delegates["bob"] || !delegates["dan"] || !delegates["eve"] {
		t.Errorf("%v\n%s", delegates, screen)
	}
}
