package access

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// This file decides what a company account means: who its person is here, until when they
// have access, and which rooms their groups open.

// SSOKey is the key of the record of the provider. No user has such a key.
const SSOKey = "sso"

// DecodeSSO reads the record of the provider.
func DecodeSSO(r stream.Record) (*bus.SSO, error) {
	var s bus.SSO
	if err := unmarshal(r, &s); err != nil {
		return nil, err
	}
	return valid(s)
}

// SSO returns the record of the provider and its revision. Its Issuer is empty if nobody can
// sign in. An unreadable record counts as that.
func SSO(s State) (bus.SSO, uint64) {
	e := s.table.find(SSOKey)
	if e.sso == nil {
		return bus.SSO{}, e.revision
	}
	return *e.sso, e.revision
}

// Token is what a verified ID token says. Whoever makes one has compared its signature,
// issuer, client, expiry and nonce.
type Token struct {
	Issuer, Client, Subject string
	Name                    string    // proposes a handle; it never proves who somebody is
	At                      time.Time // when the provider made it
	SignedIn                time.Time // a challenge proves a sign-in after this time; zero for a refreshed token
	Groups                  []string  // nil: the token does not say; empty: the person is in none

	// GroupsUnreadable means that Groups is nil although the person has groups: the claim has an unknown form, or
	// refers to another source. Such a token takes no room away.
	GroupsUnreadable bool
}

func (t Token) account() bus.Account {
	return bus.Account{Issuer: t.Issuer, Client: t.Client, Subject: t.Subject}
}

// Admission is what a token means for the person who sends it.
type Admission struct {
	New      bool        // the key belongs to nobody yet
	Replaces bus.UserKey // this key must be replaced first; zero: none
	User     bus.User    // their record with the account; without key and handle if New
	// Lacks is the answer when the record is written: the token vouches for nobody any more.
	// Nil: they are in.
	Lacks error
}

// Admit decides what a token means for the user with key k. replace says that k shall take
// the place of the account's key on another machine. An error means that nothing changes.
//
// Revokes and suspensions win over every token. A token that is not newer than those before
// changes nothing, so a stolen or repeated one brings back no group.
func Admit(s State, t Token, k bus.UserKey, replace bool) (Admission, error) {
	sso, _ := SSO(s)
	if sso.Issuer == "" || t.Issuer != sso.Issuer || t.Client != sso.Client {
		return Admission{}, bus.E(bus.Conflict, "the provider of accounts was changed a moment ago").WithHint("unibusctl join")
	}
	u, _, known := s.User(k)
	if !known && s.Unreadable(k.Hex()) != nil {
		return Admission{}, s.NoUser(k)
	}
	out := Admission{New: !known, User: u}
	holder, held := holderOf(s, sso.SSOSettings, t.account(), k)
	if held && holder.Key != k {
		if err := mayReplace(sso, t, holder, known && (u.Rotates == nil || *u.Rotates != holder.Key), replace); err != nil {
			return Admission{}, err
		}
		out.Replaces, out.New, out.User, u = holder.Key, false, holder, holder
	} else if u.Becomes != "" { // an interrupted rotation
		old, _, _ := s.User(*u.Rotates)
		if old.RotatedTo == nil || *old.RotatedTo != k {
			return Admission{}, bus.E(bus.Conflict, "the new key of %s has not taken over yet", u.Handle).
				WithHint("an admin runs: unibusctl user rotate %s --sign-pub %s", old.Key.NKey(), k.NKey())
		}
		out.Replaces = old.Key
	}
	if err := admissible(sso, u, t); err != nil {
		return Admission{}, err
	}
	if out.New {
		if err := mayRegister(s, sso.SSOSettings, t); err != nil {
			return Admission{}, err
		}
	}
	a, lacks := vouched(s, sso, u, t)
	end := a.End(sso.SSOSettings)
	switch {
	case lacks != nil && (u.Account == nil || !sameAccount(sso.SSOSettings, *u.Account, a) || out.Replaces != (bus.UserKey{})):
		return Admission{}, lacks
	case lacks != nil:
		out.User.Account, out.Lacks = &a, lacks
		return out, nil
	case a.Until != nil && !s.Now.Before(*a.Until):
		return Admission{}, bus.E(bus.Forbidden, "an admin has ended the access of %s at %s", u.Handle, a.Until.UTC().Format(time.RFC3339)).
			WithHint("an admin runs: unibusctl user set %s --expires never", u.Handle)
	case !s.Now.Before(end):
		return Admission{}, signInAgain()
	}
	if out.User.ExpiredAt(s.Now) {
		now := s.Now.UTC().Truncate(time.Millisecond)
		out.User.InterruptedAt = &now
	}
	out.User.Account, out.User.ExpiresAt = &a, &end
	return out, nil
}

func signInAgain() error { return bus.E(bus.Forbidden, "sign in again").WithHint("unibusctl join") }

// holderOf returns the user who has an account. During a rotation two keys have it, and the new
// one counts when it has taken over. A revoked user counts in any case.
//
// Two users have one account if the person registered again before an admin said that the provider is the same.
// Then a suspended one counts, and otherwise the one with key k.
func holderOf(s State, sso bus.SSOSettings, a bus.Account, k bus.UserKey) (holder bus.User, ok bool) {
	s.table.names.Scan(func(_ string, e *entry) bool {
		u := e.user
		if u.Account == nil || !sameAccount(sso, *u.Account, a) || u.RotatedTo != nil {
			return true
		}
		preferred := holder.Status == bus.Active && u.Becomes == "" && (u.Status == bus.Suspended || u.Key == k)
		if !ok || holder.Becomes != "" || u.Status == bus.Revoked || preferred {
			holder, ok = *u, true
		}
		return true
	})
	return holder, ok
}

// mayReplace decides whether a new key may take the place of the one that an account has.
// other reports that the new key belongs to somebody else.
func mayReplace(sso bus.SSO, t Token, holder bus.User, other, replace bool) error {
	switch {
	case holder.Status == bus.Revoked || holder.Status == bus.Suspended && holder.Becomes != bus.Active:
		return admissible(sso, holder, t)
	case t.SignedIn.IsZero():
		return signInAgain()
	case other:
		return bus.E(bus.Conflict, "this account is that of %s, who has another key", holder.Handle).WithHint("unibusctl join URL --ca-pin HEX, in a new profile: --profile NAME")
	case !replace:
		return bus.E(bus.Conflict, "%s has a key on another machine", holder.Handle).
			WithHint("copy the profile from there, or end that key: unibusctl join ... --replace")
	case sso.NoReplace || holder.Role == bus.Admin:
		return bus.E(bus.Forbidden, "%s cannot replace their key by signing in", holder.Handle).
			WithHint("an admin runs: unibusctl user rotate %s --sign-pub KEY", holder.Handle)
	}
	return nil
}

// admissible refuses a person whom an admin has put out, and whoever needs a sign-in at the
// provider's page. u is zero for a newcomer.
func admissible(sso bus.SSO, u bus.User, t Token) error {
	linked := u.Account != nil && sameAccount(sso.SSOSettings, *u.Account, t.account())
	switch {
	case u.Status == bus.Revoked:
		return bus.E(bus.Forbidden, "%s is revoked", u.Handle).WithHint("an admin runs: unibusctl user rotate %s --sign-pub KEY", u.Handle)
	case u.Status == bus.Suspended && u.Becomes != bus.Active:
		return bus.E(bus.Forbidden, "%s is suspended", u.Handle).WithHint("an admin runs: unibusctl user resume %s", u.Handle)
	case u.Account != nil && !linked && u.Account.Of(sso.SSOSettings):
		return bus.E(bus.Conflict, "%s has another account", u.Handle).WithHint("an admin runs: unibusctl user set %s --no-account", u.Handle)
	case t.SignedIn.IsZero() && !linked:
		return signInAgain()
	}
	return nil
}

// vouched returns the account of a user after a token. lacks says why the token does not
// vouch for them.
func vouched(s State, sso bus.SSO, u bus.User, t Token) (a bus.Account, lacks error) {
	if a = t.account(); u.Account != nil && sameAccount(sso.SSOSettings, *u.Account, a) {
		a = *u.Account
		a.Issuer, a.Client = t.Issuer, t.Client
	} else if u.Account != nil {
		a.Until = u.Account.Until
	} else if u.ExpiresAt != nil { // of an invite, or set by an admin
		a.Until = u.ExpiresAt
	}
	if ours := meaningful(sso, t.Groups); t.At.After(a.Newest()) {
		at := t.At.UTC().Truncate(time.Millisecond)
		switch {
		case len(ours) > 0:
			a.Groups, a.SeenAt, a.LacksAt = ours, at, nil
		case t.Groups == nil && (t.GroupsUnreadable || !leftAllGroups(s, sso.SSOSettings, u.Key)):
			a.LacksAt = &at
		default:
			a.Groups, a.LacksAt = []string{}, &at
		}
	}
	if a.LacksAt != nil {
		return a, lacksGroups(cmp.Or(sso.Claim, bus.SSOClaim), t.Groups)
	}
	if t.SignedIn.After(a.SignedInAt) {
		a.SignedInAt = t.SignedIn.UTC().Truncate(time.Millisecond)
	}
	return a, nil
}

func lacksGroups(claim string, groups []string) error {
	if groups == nil {
		return bus.E(bus.Forbidden, "the provider does not say in which groups your account is: its token has no claim %.60q", claim).
			WithHint("ask an admin: you may be in no group, or it needs a scope or a setting at the provider")
	}
	more := ""
	if len(groups) > 10 {
		groups, more = groups[:10], " and others"
	}
	return bus.E(bus.Forbidden, "your account is in no group that may use unibus: it is in %.60q%s", groups, more).
		WithHint("ask an admin for a group that opens rooms")
}

// meaningful returns the groups that the record names, sorted.
func meaningful(sso bus.SSO, groups []string) []string {
	out := []string{}
	for _, g := range sso.Groups {
		if slices.Contains(groups, g.Group) {
			out = append(out, g.Group)
		}
	}
	slices.Sort(out)
	return out
}

// Settled returns the record of a user as a changed record of the provider wants it. It ends
// access earlier or later, and gives it back to nobody whose access has ended.
func Settled(s State, u bus.User) bus.User {
	sso, _ := SSO(s)
	if u.Account == nil || !u.Account.Of(sso.SSOSettings) || u.Status == bus.Revoked || u.ExpiredAt(s.Now) || u.RotatedTo != nil {
		return u
	}
	end := u.Account.End(sso.SSOSettings)
	u.ExpiresAt = &end
	return u
}

// EndedBy returns the record of a user with an account when an admin has set an end, or taken
// it away. The account may end access earlier all the same.
func EndedBy(s State, u bus.User, until *time.Time) bus.User {
	sso, _ := SSO(s)
	a := *u.Account
	a.Until = until
	end := a.End(sso.SSOSettings)
	if !a.Of(sso.SSOSettings) && u.ExpiresAt != nil { // the provider of this account prolongs nothing any more
		if end = *u.ExpiresAt; until != nil && until.Before(end) {
			end = *until
		}
	}
	u.Account, u.ExpiresAt = &a, &end
	return u
}

// GroupRooms returns the memberships of a user that must change so that they are those of
// their groups, sorted by room. Takes selects those that take a right away, and otherwise the
// others.
//
// Groups change only memberships that groups have made. A role that somebody has given stays,
// and whom somebody has removed stays out.
func GroupRooms(s State, u bus.User, takes bool) (out []bus.Membership) {
	if u.Account == nil {
		return nil
	}
	sso, _ := SSO(s)
	if !u.Account.Of(sso.SSOSettings) {
		return nil
	}
	roles := map[bus.RoomID]bus.RoomRole{}
	for _, g := range sso.Groups {
		if !slices.Contains(u.Account.Groups, g.Group) {
			continue
		}
		for _, r := range g.Rooms {
			if roles[r.Room].Rank() < r.Role.Rank() {
				roles[r.Room] = r.Role
			}
		}
	}
	for _, m := range s.MembershipsOf(u.Key) {
		if m.AddedBy == bus.BySSO && roles[m.Room] == "" {
			roles[m.Room] = ""
		}
	}
	for _, id := range slices.Sorted(maps.Keys(roles)) {
		room, _, _ := s.Room(id)
		if room.Status != bus.RoomActive || room.Encrypted || s.Unreadable(MemberKey(id, u.Key)) != nil {
			continue
		}
		old, _, known := s.Membership(id, u.Key)
		if !known && RemovedBy(s, id, u.Key) != "" {
			continue
		}
		if is, less := byGroups(old, roles[id], s.Now); is != nil && less == takes {
			is.V, is.Room, is.User = bus.MembershipVersion, id, u.Key
			out = append(out, *is)
		}
	}
	return out
}

// byGroups returns a membership as the groups want it, or nil if it stays. role is empty if no
// group opens the room. less reports that a right is lost.
func byGroups(m bus.Membership, role bus.RoomRole, at time.Time) (is *bus.Membership, less bool) {
	now := at.UTC().Truncate(time.Millisecond)
	switch {
	case m.Status != bus.Present:
		if role == "" || m.RemovedBy != "" {
			return nil, false
		}
		return &bus.Membership{Role: role, Status: bus.Present, AddedAt: now, AddedBy: bus.BySSO, Adds: m.Adds}, false
	case m.AddedBy != bus.BySSO || m.Lasting() == role:
		return nil, false
	case m.ExpiresAt != nil && m.Role.Rank() > role.Rank(): // a shift that somebody has given stays
		less = role.Rank() < m.Afterwards.Rank()
		m.Afterwards = role
		return &m, less
	case role == "":
		m.Status, m.RemovedAt, m.ExpiresAt, m.Afterwards = bus.Removed, &now, nil, ""
		return &m, true
	}
	less = role.Rank() < m.Role.Rank()
	m.Role, m.ExpiresAt, m.Afterwards = role, nil, ""
	return &m, less
}
