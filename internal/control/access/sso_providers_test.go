package access_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

const oldIssuer, newIssuer = "https://id.example.org", "https://login.example.org"

func previousProviders(same bool) []bus.SSOProvider {
	return []bus.SSOProvider{{Issuer: oldIssuer, Client: "unibus", Same: same}}
}

// restrictions are the restrictions on ann that signing in as a new user must not undo.
var restrictions = map[string]func(s *ssoFixture){
	"revoked":                func(s *ssoFixture) { s.editUser(func(u *record.User) { u.Status = bus.Revoked }) },
	"suspended":              func(s *ssoFixture) { s.editUser(func(u *record.User) { u.Status = bus.Suspended }) },
	"limited by an end date": func(s *ssoFixture) { s.editUser(func(u *record.User) { u.Account.Until = new(s.T.Add(time.Hour)) }) },
	"removed from room ops": func(s *ssoFixture) {
		s.putRecord(access.MemberKey("ops", s.ann),
			record.Membership{V: 1, Room: "ops", User: s.ann, Role: bus.Writer, Status: bus.Removed, RemovedBy: "direct"})
	},
}

func TestMayChangeProvider(t *testing.T) {
	for reason, restrict := range restrictions {
		for name, c := range map[string]struct {
			off     bool // SSO was switched off in between
			edit    func(to *bus.SSOSettings)
			refused bool
		}{
			"another issuer":        {edit: func(to *bus.SSOSettings) { to.Issuer = newIssuer }, refused: true},
			"another client":        {edit: func(to *bus.SSOSettings) { to.Client = "bus" }, refused: true},
			"off, another issuer":   {off: true, edit: func(to *bus.SSOSettings) { to.Issuer = newIssuer }, refused: true},
			"off, and on as before": {off: true, edit: func(*bus.SSOSettings) {}},
			"off":                   {edit: func(to *bus.SSOSettings) { *to = bus.SSOSettings{} }},
			"the same provider": {edit: func(to *bus.SSOSettings) {
				to.Issuer, to.Previous = newIssuer, previousProviders(true)
			}},
			"another provider": {edit: func(to *bus.SSOSettings) {
				to.Issuer, to.Previous = newIssuer, previousProviders(false)
			}},
		} {
			s := newSSOFixture(t)
			to := s.sso.SSOSettings
			c.edit(&to)
			if c.off {
				s.putRecord(access.SSOKey, bus.SSO{V: 1})
			}
			if err := access.MayChangeProvider(s.State(), to); err != nil {
				t.Errorf("%s, while nobody is restricted: %v", name, err)
			}
			restrict(s)
			err := access.MayChangeProvider(s.State(), to)
			if c.refused != (err != nil) || (c.refused &&
				!strings.HasPrefix(errorText(err), "invalid: ann ("+reason+") could sign in")) {
				t.Errorf("%s, while ann is %s: %v", name, reason, err)
			}
		}
	}
}

func TestPreviousProviderCannotBeForgottenOrInherited(t *testing.T) {
	s := newSSOFixture(t)
	s.sso.Issuer, s.sso.Previous = newIssuer, previousProviders(true)
	s.putRecord(access.SSOKey, s.sso)
	third := s.sso.SSOSettings
	third.Issuer = "https://other.example.org"
	if err := access.MayChangeProvider(s.State(), third); !strings.Contains(errorText(err), "which replaced it") {
		t.Errorf("another provider gets the accounts by an entry that was left over: %v", err)
	}
	third.Previous = append(previousProviders(true), bus.SSOProvider{Issuer: newIssuer, Client: "unibus", Same: true})
	if err := access.MayChangeProvider(s.State(), third); err != nil {
		t.Errorf("a second move: %v", err)
	}
	restrictions["revoked"](s)
	s.sso.Previous = nil
	if err := access.MayChangeProvider(s.State(), s.sso.SSOSettings); !strings.Contains(errorText(err), "ann (revoked)") {
		t.Errorf("without the entry: %v", err)
	}
}

// After the issuer has changed, a restricted user tries a new key. Earlier releases changed the issuer without an entry
// in Previous.
func TestRestrictedUserCannotRegisterAtNewIssuer(t *testing.T) {
	for reason, restrict := range restrictions {
		for name, c := range map[string]struct {
			previous      []bus.SSOProvider
			subject, name string
			admitted      bool
		}{
			"the same provider":                  {previousProviders(true), "8f3a", "renamed", false},
			"no entry, the same subject":         {nil, "8f3a", "renamed", false},
			"no entry, somebody else":            {nil, "77", "bob", true},
			"another provider, the same name":    {previousProviders(false), "77", "Ann@example.org", false},
			"another provider, an equal subject": {previousProviders(false), "8f3a", "bob", true},
			"the same provider, another subject": {previousProviders(true), "77", "bob", true},
		} {
			s := newSSOFixture(t)
			restrict(s)
			s.sso.Issuer, s.sso.Previous = newIssuer, c.previous
			s.putRecord(access.SSOKey, s.sso)
			s.T = s.T.Add(time.Minute)
			token := s.token(true, "oncall")
			token.Subject, token.Name = c.subject, c.name
			got, err := access.Admit(s.State(), token, newKey(t), false)
			if c.admitted != (err == nil) || got.New != c.admitted {
				t.Errorf("%s, while ann is %s: new %t, %v", name, reason, got.New, err)
			}
		}
	}
}

func TestAccountSurvivesIssuerChange(t *testing.T) {
	s := newSSOFixture(t)
	s.sso.Issuer, s.sso.Previous = newIssuer, previousProviders(true)
	s.putRecord(access.SSOKey, s.sso)
	s.T = s.T.Add(day)
	got, err := access.Admit(s.State(), s.token(false, "oncall"), s.ann, false)
	if err != nil || got.User.Account.Issuer != newIssuer || !got.User.ExpiresAt.Equal(s.T.Add(3*day)) {
		t.Fatalf("a refreshed token: %+v, %v", got.User.Account, err)
	}
	other := s.token(true, "oncall")
	other.Subject = "77"
	if _, err := access.Admit(s.State(), other, s.ann, false); !strings.Contains(errorText(err), "is already linked to another account") {
		t.Errorf("another subject: %v", err)
	}

	// Ann registered again before Previous had the entry. Both keys work until one is suspended.
	second := goodUser(newKey(t), "ann-b")
	second.Account = got.User.Account
	s.putRecord(second.Key.Hex(), second)
	for _, k := range []bus.UserKey{s.ann, second.Key} {
		if got, err := access.Admit(s.State(), s.token(true, "oncall"), k, false); err != nil || got.User.Key != k {
			t.Errorf("one of two users: %s, %v", got.User.Handle, err)
		}
	}
	restrictions["suspended"](s)
	if _, err := access.Admit(s.State(), s.token(true, "oncall"), second.Key,
		false); errorText(err) != "forbidden: ann is suspended" {
		t.Errorf("the second user of a suspended person: %v", err)
	}
}

// All users send a token without a groups claim, one after the other. Only the first few lose their groups.
func TestTokenWithoutClaim(t *testing.T) {
	for people, want := range map[int]int{1: 1, 2: 1, 3: 1, 4: 2, 10: 3, 100: 10} {
		s := newSSOFixture(t)
		ann, _, _ := s.State().User(s.ann)
		keys := []bus.UserKey{s.ann}
		for n := range people - 1 {
			u, account := ann, *ann.Account
			u.Key = newKey(t)
			u.Handle = bus.Handle(fmt.Sprint("p", n))
			u.Account = &account
			account.Subject = fmt.Sprint(n)
			s.putRecord(u.Key.Hex(), u)
			keys = append(keys, u.Key)
		}
		// send reports whether the person is in no group afterwards.
		send := func(k bus.UserKey, groups []string, unreadable bool) bool {
			s.T = s.T.Add(time.Second)
			u, _, _ := s.State().User(k)
			token := s.token(false)
			token.Subject, token.Groups, token.GroupsUnreadable = u.Account.Subject, groups, unreadable
			got, err := access.Admit(s.State(), token, k, false)
			if err != nil || (groups == nil && (got.Lacks == nil || !got.User.ExpiresAt.Equal(*u.ExpiresAt))) {
				t.Fatalf("%+v, %v", got, err)
			}
			s.putRecord(k.Hex(), got.User)
			return len(got.User.Account.Groups) == 0
		}
		if send(s.ann, nil, true) {
			t.Errorf("of %d: groups in an unknown form count as none", people)
		}
		for round := range 2 { // clients try again
			lost := 0
			for _, k := range keys {
				if send(k, nil, false) {
					lost++
				}
			}
			if lost != want {
				t.Errorf("round %d: %d of %d people have lost their groups, want %d", round, lost, people, want)
			}
		}
		if send(s.ann, []string{"oncall"}, false) || !send(keys[people-1], nil, false) {
			t.Errorf("of %d: after a good token, somebody who has left their last group keeps it", people)
		}
	}
}
