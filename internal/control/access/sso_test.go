package access_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
)

const day = 24 * time.Hour

// ssoSettings returns SSO settings in which the group oncall grants ops and alerts, and the group dev grants read
// access to ops.
func ssoSettings() bus.SSO {
	return bus.SSO{
		V:      1,
		Issuer: "https://id.example.org", Client: "unibus", Lasts: 3 * 24 * 3600, SignIn: 30 * 24 * 3600,
		Groups: []bus.SSOGroup{
			{Group: "oncall", Rooms: []bus.InvitedRoom{
				{Room: "ops", Role: bus.Writer},
				{Room: "alerts", Role: bus.Reader},
				{Room: "sealed", Role: bus.Reader},
			}},
			{Group: "dev", Rooms: []bus.InvitedRoom{{Room: "ops", Role: bus.Reader}}},
		},
	}
}

// ssoFixture has one user, ann, who signed in at T with the group oncall.
type ssoFixture struct {
	*accesstest.Records
	t   *testing.T
	ann bus.UserKey
	sso bus.SSO
	rev uint64
}

func newSSOFixture(t *testing.T) *ssoFixture {
	s := &ssoFixture{Records: accesstest.New(t), t: t, ann: newKey(t), sso: ssoSettings()}
	s.putRecord(access.SSOKey, s.sso)
	for _, id := range []bus.RoomID{"ops", "alerts", "sealed"} {
		s.putRecord(access.RoomKey(id), bus.Room{
			V: 1, ID: id, Status: bus.RoomActive, Encrypted: id == "sealed",
			Creator: s.ann,
		})
	}
	u := goodUser(s.ann, "ann")
	u.Account = &bus.Account{
		Issuer: s.sso.Issuer, Client: "unibus", Subject: "8f3a", Groups: []string{"oncall"},
		SignedInAt: s.T, SeenAt: s.T,
	}
	end := u.Account.Expiry(s.sso.SSOSettings)
	u.ExpiresAt = &end
	s.putRecord(s.ann.Hex(), u)
	return s
}

func (s *ssoFixture) putRecord(key string, record any) {
	s.rev++
	put(s.t, s.Records, s.rev, key, encode(s.t, record))
}

func (s *ssoFixture) editUser(edit func(u *record.User)) {
	u, _, _ := s.State().User(s.ann)
	edit(&u)
	s.putRecord(s.ann.Hex(), u)
}

// token returns an ID token for ann's account, issued now. signed marks an interactive sign-in.
func (s *ssoFixture) token(signed bool, groups ...string) access.Token {
	t := access.Token{Issuer: s.sso.Issuer, Client: "unibus", Subject: "8f3a", At: s.T, Groups: append([]string{}, groups...)}
	if signed {
		t.SignedIn = s.T
	}
	return t
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return string(bus.CodeOf(err)) + ": " + err.Error()
}

// The result of a token depends on the account, and on earlier decisions of admins. Each case begins a day after the
// sign-in, so that a newer token would extend access.
func TestAdmitEvaluatesIDTokens(t *testing.T) {
	other := newKey(t)
	for name, c := range map[string]struct {
		edit    func(s *ssoFixture)
		key     *bus.UserKey // nil: ann's
		token   func(s *ssoFixture) access.Token
		replace bool
		want    string        // the expected error
		lacks   string        // the error that is expected after the record is written
		lasts   time.Duration // access after the sign-in
		new     bool
		ends    bool // ann's old key is replaced
	}{
		"a refreshed token prolongs access": {token: func(s *ssoFixture) access.Token {
			return s.token(false, "oncall")
		}, lasts: 4 * day},
		"a refreshed token a month after the sign-in": {
			edit: func(s *ssoFixture) {
				s.editUser(func(u *record.User) { u.Account.SignedInAt = s.T.Add(-29 * day) })
			}, token: func(s *ssoFixture) access.Token { return s.token(false, "oncall") }, want: "forbidden: sign in again",
		},
		"a refreshed token does not prolong it beyond the sign-in": {
			edit:  func(s *ssoFixture) { s.editUser(func(u *record.User) { u.Account.SignedInAt = s.T.Add(-28 * day) }) },
			token: func(s *ssoFixture) access.Token { return s.token(false, "oncall") }, lasts: 2 * day,
		},
		"a sign-in after it does": {
			edit:  func(s *ssoFixture) { s.editUser(func(u *record.User) { u.Account.SignedInAt = s.T.Add(-31 * day) }) },
			token: func(s *ssoFixture) access.Token { return s.token(true, "oncall") }, lasts: 4 * day,
		},
		"too long after the sign-in": {
			edit:  func(s *ssoFixture) { s.editUser(func(u *record.User) { u.Account.SignedInAt = s.T.Add(-31 * day) }) },
			token: func(s *ssoFixture) access.Token { return s.token(false, "oncall") }, want: "forbidden: sign in again",
		},
		"a sign-in whose token is dated back beyond lasts": {
			edit: func(s *ssoFixture) { s.editUser(func(u *record.User) { u.Account.SeenAt = s.T.Add(-6 * day) }) },
			token: func(s *ssoFixture) access.Token {
				t := s.token(true, "oncall")
				t.At = s.T.Add(-5 * day)
				return t
			}, want: "forbidden: the identity provider's token is 120h old, but access lasts only 72h",
		},
		"a token that was sent before changes nothing": {
			token: func(s *ssoFixture) access.Token {
				t := s.token(true, "oncall", "dev")
				t.At = s.T.Add(-day)
				t.SignedIn = t.At
				return t
			}, lasts: 3 * day,
		},
		"revoked": {
			edit:  func(s *ssoFixture) { s.editUser(func(u *record.User) { u.Status = bus.Revoked }) },
			token: func(s *ssoFixture) access.Token { return s.token(true, "oncall") }, want: "forbidden: ann is revoked",
		},
		"revoked, with another key": {
			edit: func(s *ssoFixture) { s.editUser(func(u *record.User) { u.Status = bus.Revoked }) }, key: &other, replace: true,
			token: func(s *ssoFixture) access.Token { return s.token(true, "oncall") }, want: "forbidden: ann is revoked",
		},
		"suspended": {
			edit:  func(s *ssoFixture) { s.editUser(func(u *record.User) { u.Status = bus.Suspended }) },
			token: func(s *ssoFixture) access.Token { return s.token(true, "oncall") }, want: "forbidden: ann is suspended",
		},
		"an end that an admin has set": {
			edit: func(s *ssoFixture) {
				until := s.T.Add(2 * day)
				s.editUser(func(u *record.User) { *u = access.WithAdminExpiry(s.State(), *u, &until) })
			}, token: func(s *ssoFixture) access.Token { return s.token(true, "oncall") }, lasts: 2 * day,
		},
		"a newcomer": {
			key: &other, token: func(s *ssoFixture) access.Token {
				t := s.token(true, "oncall")
				t.Subject = "77"
				return t
			}, lasts: 4 * day, new: true,
		},
		"a newcomer without a sign-in": {
			key: &other, token: func(s *ssoFixture) access.Token {
				t := s.token(false, "oncall")
				t.Subject = "77"
				return t
			}, want: "forbidden: sign in again",
		},
		"a newcomer without a group": {
			key: &other, token: func(s *ssoFixture) access.Token {
				t := s.token(true, "hr")
				t.Subject = "77"
				return t
			}, want: `forbidden: your account is in no group that may use unibus: it is in ["hr"]`,
		},
		"another key": {key: &other, token: func(s *ssoFixture) access.Token {
			return s.token(true, "oncall")
		}, want: "conflict: ann has a key on another machine"},
		"another key, to replace hers": {key: &other, replace: true, token: func(s *ssoFixture) access.Token {
			return s.token(true, "oncall")
		}, lasts: 4 * day, ends: true},
		"a replacement without a sign-in": {
			key: &other, replace: true, token: func(s *ssoFixture) access.Token {
				return s.token(false, "oncall")
			}, want: "forbidden: sign in again",
		},
		"a replacement of an admin's key": {
			edit: func(s *ssoFixture) { s.editUser(func(u *record.User) { u.Role = bus.Admin }) }, key: &other, replace: true,
			token: func(s *ssoFixture) access.Token {
				return s.token(true, "oncall")
			}, want: "forbidden: ann cannot replace their key by signing in",
		},
		"a replacement that the file forbids": {
			edit: func(s *ssoFixture) { s.sso.NoReplace = true; s.putRecord(access.SSOKey, s.sso) }, key: &other, replace: true,
			token: func(s *ssoFixture) access.Token {
				return s.token(true, "oncall")
			}, want: "forbidden: ann cannot replace their key by signing in",
		},
		"another account": {
			token: func(s *ssoFixture) access.Token {
				t := s.token(true, "oncall")
				t.Subject = "77"
				return t
			}, want: "conflict: user ann is already linked to another account at the identity provider",
		},
		"an account of another provider": {
			token: func(s *ssoFixture) access.Token {
				t := s.token(true, "oncall")
				t.Issuer = "https://evil"
				return t
			}, want: "conflict: the identity provider was changed",
		},
		"in none of our groups any more": {
			token: func(s *ssoFixture) access.Token { return s.token(false, "hr") },
			lacks: "forbidden: your account is in no group", lasts: 3 * day,
		},
		"a token that does not say": {
			token: func(s *ssoFixture) access.Token {
				t := s.token(false)
				t.Groups = nil
				return t
			}, lacks: "forbidden: the provider does not say", lasts: 3 * day,
		},
		"none of our groups at a new provider": {
			edit: func(s *ssoFixture) {
				s.editUser(func(u *record.User) { u.Account.Issuer = "https://former.example.org" })
			},
			token: func(s *ssoFixture) access.Token { return s.token(true, "hr") }, want: "forbidden: your account is in no group",
		},
		"a new provider": {
			edit: func(s *ssoFixture) {
				s.editUser(func(u *record.User) { u.Account.Issuer = "https://former.example.org" })
			},
			token: func(s *ssoFixture) access.Token { return s.token(true, "oncall") }, lasts: 4 * day,
		},
		"a key that has not taken over": {
			edit: func(s *ssoFixture) {
				u, old := goodUser(other, "eve"), goodUser(newKey(s.t), "eve")
				u.Status, u.Becomes, u.Rotates = bus.Suspended, bus.Active, &old.Key
				s.putRecord(old.Key.Hex(), old)
				s.putRecord(other.Hex(), u)
			}, key: &other, token: func(s *ssoFixture) access.Token { t := s.token(true, "oncall"); t.Subject = "77"; return t },
			want: "conflict: the key rotation for eve hasn't finished, so the new key can't be used yet",
		},
		"nobody signs in any more": {
			edit: func(s *ssoFixture) { s.putRecord(access.SSOKey, bus.SSO{V: 1}) },
			token: func(s *ssoFixture) access.Token {
				return s.token(true, "oncall")
			}, want: "conflict: the identity provider was changed",
		},
		"an unreadable record of the provider": {
			edit: func(s *ssoFixture) { put(s.t, s.Records, 99, access.SSOKey, []byte(`{"v":2}`)) },
			token: func(s *ssoFixture) access.Token {
				return s.token(true, "oncall")
			}, want: "conflict: the identity provider was changed",
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSSOFixture(t)
			began := s.T
			if c.edit != nil {
				c.edit(s)
			}
			s.T = s.T.Add(day)
			k := s.ann
			if c.key != nil {
				k = *c.key
			}
			got, err := access.Admit(s.State(), c.token(s), k, c.replace)
			if !strings.HasPrefix(errorText(err), c.want) || (c.want == "" && err != nil) {
				t.Fatalf("refused with %q, not %q", errorText(err), c.want)
			}
			if !strings.HasPrefix(errorText(got.Lacks), c.lacks) || (c.lacks == "" && got.Lacks != nil) {
				t.Errorf("it lacks %q, not %q", errorText(got.Lacks), c.lacks)
			}
			if err != nil {
				return
			}
			if err := got.User.Account.Validate(); err != nil {
				t.Errorf("the record: %v", err)
			}
			if end := began.Add(c.lasts); got.User.ExpiresAt == nil || !got.User.ExpiresAt.Equal(end) {
				t.Errorf("access ends at %v, not %v", got.User.ExpiresAt, end)
			}
			if got.New != c.new || (got.Replaces == s.ann) != c.ends {
				t.Errorf("new %v, replaces %v", got.New, got.Replaces)
			}
		})
	}
}

// Groups change only the memberships that groups created. Manual removals and manual grants stay. No group grants an
// encrypted room.
func TestGroupsChangeOnlyTheirOwnMemberships(t *testing.T) {
	by := func(who string, role bus.RoomRole) *record.Membership {
		return &record.Membership{V: 1, Role: role, Status: bus.Present, AddedBy: who}
	}
	end := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	shift := by(bus.SSOActor, bus.Owner)
	shift.ExpiresAt, shift.Afterwards = &end, bus.Writer
	gone, out := by(bus.SSOActor, bus.Writer), by("direct", bus.Writer)
	gone.Status, out.Status, out.RemovedBy = bus.Removed, bus.Removed, "direct"
	for name, c := range map[string]struct {
		groups       []string
		ops          *record.Membership
		takes, gives string
	}{
		"new":                       {groups: []string{"oncall"}, gives: "alerts reader present, ops writer present"},
		"the stronger role counts":  {groups: []string{"dev", "oncall"}, gives: "alerts reader present, ops writer present"},
		"by hand":                   {groups: []string{"dev"}, ops: by("direct", bus.Owner)},
		"by hand, and no group":     {ops: by("direct", bus.Owner)},
		"lost":                      {ops: by(bus.SSOActor, bus.Writer), takes: "ops writer removed"},
		"less":                      {groups: []string{"dev"}, ops: by(bus.SSOActor, bus.Writer), takes: "ops reader present"},
		"more":                      {groups: []string{"oncall"}, ops: by(bus.SSOActor, bus.Reader), gives: "alerts reader present, ops writer present"},
		"back in the group":         {groups: []string{"dev"}, ops: gone, gives: "ops reader present"},
		"removed by hand":           {groups: []string{"dev"}, ops: out},
		"lost during a shift":       {ops: shift, takes: "ops owner until 2027 then "},
		"less during a shift":       {groups: []string{"dev"}, ops: shift, takes: "ops owner until 2027 then reader"},
		"a group of another client": {groups: []string{"other"}},
	} {
		s := newSSOFixture(t)
		if c.ops != nil {
			m := *c.ops
			m.Room, m.User = "ops", s.ann
			s.putRecord(access.MemberKey("ops", s.ann), m)
		}
		s.editUser(func(u *record.User) {
			u.Account.Groups = c.groups
			if name == "a group of another client" {
				u.Account.Client, u.Account.Groups = "former", []string{"oncall"}
			}
		})
		u, _, _ := s.State().User(s.ann)
		for pass, want := range map[access.GroupPass]string{access.ReducingPass: c.takes, access.GrantingPass: c.gives} {
			var got []string
			for _, m := range access.GroupMembershipChanges(s.State(), u, pass) {
				text := string(m.Room) + " " + string(m.Role) + " " + string(m.Status)
				if m.ExpiresAt != nil {
					text = string(m.Room) + " " + string(m.Role) + " until 2027 then " + string(m.Afterwards)
				}
				if err := m.Validate(); err != nil {
					t.Errorf("%s: %v", name, err)
				}
				got = append(got, text)
			}
			if strings.Join(got, ", ") != want {
				t.Errorf("%s: takes %v: %q, not %q", name, pass == access.ReducingPass, got, want)
			}
		}
	}
}

// Changed SSO settings move a user's expiry, but do not restore expired access.
func TestSSOSettingsChangeMovesExpiry(t *testing.T) {
	for name, c := range map[string]struct {
		lasts, after, want time.Duration
	}{
		"shorter":        {lasts: 2 * day, after: day, want: 2 * day},
		"over at once":   {lasts: day / 2, after: day, want: day / 2},
		"longer":         {lasts: 7 * day, after: day, want: 7 * day},
		"after the end":  {lasts: 7 * day, after: 3 * day, want: 3 * day},
		"beyond sign_in": {lasts: 40 * day, after: day, want: 30 * day},
	} {
		s := newSSOFixture(t)
		began := s.T
		s.sso.Lasts = int64(c.lasts / time.Second)
		if err := s.sso.Validate(); (err == nil) != (c.lasts <= 30*day) {
			t.Errorf("%s: %v", name, err)
		}
		if s.sso.Lasts > s.sso.SignIn {
			s.sso.Lasts = s.sso.SignIn
		}
		s.putRecord(access.SSOKey, s.sso)
		s.T = s.T.Add(c.after)
		u, _, _ := s.State().User(s.ann)
		if got := access.WithSSOExpiry(s.State(), u); !got.ExpiresAt.Equal(began.Add(c.want)) {
			t.Errorf("%s: access ends after %s, not %s", name, got.ExpiresAt.Sub(began), c.want)
		}
	}
}

// The SSO settings share the write condition of all users, so no sign-in is written under old settings. They are not
// listed as a user.
func TestSSORecordIsNotAUser(t *testing.T) {
	s := newSSOFixture(t)
	s.putRecord(access.SSOKey, s.sso)
	state := s.State()
	if state.LastUserSequence() != s.rev || len(state.Users()) != 1 || len(state.UnreadableRecords()) != 0 {
		t.Errorf("newest %d of %d, %d users, broken %v", state.LastUserSequence(), s.rev, len(state.Users()), state.UnreadableRecords())
	}
	if _, rev := access.SSO(state); rev != s.rev {
		t.Errorf("revision %d, not %d", rev, s.rev)
	}
	if !slices.Equal(state.Affected(access.ChangeOf(access.SSOKey, 1)), []bus.UserKey{{}}) {
		t.Error("a change of it concerns one user")
	}
}
