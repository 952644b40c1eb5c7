package access

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/transition"
	"unibus.internal/bus/stream"
)

// This file makes the decisions of single sign-on (OIDC): which user an account belongs to, when their access expires,
// and which rooms their groups grant.

// SSOKey is the KV key of the single sign-on settings. It cannot collide with a user key.
const SSOKey = "sso"

// DecodeSSO decodes the single sign-on settings.
func DecodeSSO(r stream.Record) (*bus.SSO, error) {
	var s bus.SSO
	if err := unmarshal(r, &s); err != nil {
		return nil, err
	}
	return validated(s)
}

// SSO returns the single sign-on settings and their revision. Issuer is empty if SSO is off, or if the record is
// unreadable.
func SSO(s State) (bus.SSO, uint64) {
	e := s.table.find(SSOKey)
	if e.sso == nil {
		return bus.SSO{}, e.revision
	}
	return *e.sso, e.revision
}

// Token has the claims of a verified OIDC ID token. The caller must have checked its signature, issuer, client, expiry
// and nonce.
type Token struct {
	Issuer, Client, Subject string
	Name                    string    // a suggested handle; never used to identify the user
	At                      time.Time // when the provider issued the token
	SignedIn                time.Time // a challenge proves an interactive sign-in after this time; zero for a refreshed token
	Groups                  []string  // nil if the token has no groups claim; empty if the user is in no group

	// GroupsUnreadable is true if the user has groups but they could not be read, so that Groups is nil. The claim then has an
	// unknown form, or refers to another source. Such a token removes no membership.
	GroupsUnreadable bool
}

func (t Token) account() bus.Account {
	return bus.Account{Issuer: t.Issuer, Client: t.Client, Subject: t.Subject}
}

// Admission is the result of Admit: the user record that a single sign-on should write.
type Admission struct {
	New      bool        // the key is not registered yet
	Replaces bus.UserKey // the key that must be rotated out first; zero if none
	User     bus.User    // the user record with the SSO account; without key and handle if New
	// Lacks is set if the token has no group that grants access. The caller must still write the user record, and then return
	// this error. It is nil if the sign-in succeeds.
	Lacks error
}

// Admit decides a single sign-on with the ID token t for the key k, and returns the user record to write. If replace is set, k
// replaces the key that the account has on another machine. If Admit returns an error, the caller must write nothing.
//
// No token overrides a revocation or suspension. A token that is not newer than the previous ones changes nothing, so a stolen
// or replayed token restores no group.
func Admit(s State, t Token, k bus.UserKey, replace bool) (Admission, error) {
	sso, _ := SSO(s)
	if sso.Issuer == "" || t.Issuer != sso.Issuer || t.Client != sso.Client {
		return Admission{}, bus.E(bus.Conflict, "the identity provider was changed a moment ago").
			WithHint("unibusctl join")
	}
	u, _, known := s.User(k)
	if !known && s.Unreadable(k.Hex()) != nil {
		return Admission{}, s.UserNotFoundError(k)
	}
	out := Admission{New: !known, User: u}
	holder, found := findAccountHolder(s, sso.SSOSettings, t.account(), k)
	if found && holder.Key != k {
		if err := checkKeyReplacement(sso, t, holder, known &&
			(u.Rotates == nil || *u.Rotates != holder.Key), replace); err != nil {
			return Admission{}, err
		}
		out.Replaces = holder.Key
		out.New = false
		out.User = holder
		u = holder
	} else if u.Becomes != "" { // an interrupted rotation
		old, _, _ := s.User(*u.Rotates)
		if old.RotatedTo == nil || *old.RotatedTo != k {
			return Admission{}, bus.E(bus.Conflict, "the key rotation for %s hasn't finished, so the new key can't be used yet", u.Handle).
				WithHint("to finish the rotation, an admin runs: unibusctl user rotate %s --sign-pub %s", old.Key.NKey(), k.NKey())
		}
		out.Replaces = old.Key
	}
	if err := checkSignInAllowed(sso, u, t); err != nil {
		return Admission{}, err
	}
	if out.New {
		if err := checkNewUser(s, sso.SSOSettings, t); err != nil {
			return Admission{}, err
		}
	}
	a, groupErr := applyToken(s, sso, u, t)
	end := a.Expiry(sso.SSOSettings)
	isLinked := u.Account != nil && sameAccount(sso.SSOSettings, *u.Account, a)
	replacesKey := out.Replaces != bus.UserKey{}
	switch {
	case groupErr != nil && (!isLinked || replacesKey):
		return Admission{}, groupErr
	case groupErr != nil:
		out.User.Account = &a
		out.Lacks = groupErr
		return out, nil
	case a.Until != nil && !s.Now.Before(*a.Until):
		return Admission{}, bus.E(bus.Forbidden, "can't sign in: an admin set the access of %s to expire at %s", u.Handle,
			a.Until.UTC().Format(time.RFC3339)).
			WithHint("to remove the expiry, an admin runs: unibusctl user set %s --expires never", u.Handle)
	case !s.Now.Before(end) && !t.SignedIn.IsZero():
		return Admission{}, backdatedTokenError(s.Now.Sub(t.At), sso.SSOSettings)
	case !s.Now.Before(end):
		return Admission{}, signInAgainError()
	}
	if out.User.ExpiredAt(s.Now) {
		now := s.Now.UTC().Truncate(time.Millisecond)
		out.User.InterruptedAt = &now
	}
	out.User.Account = &a
	out.User.ExpiresAt = &end
	return out, nil
}

// backdatedTokenError explains why a sign-in that has just happened gives no access. Entra ID dates its tokens five minutes back.
func backdatedTokenError(age time.Duration, settings bus.SSOSettings) error {
	return bus.E(bus.Forbidden,
		"the identity provider's token is %s old, but access lasts only %s: sign in again, unless the provider backdates tokens",
		bus.BriefDuration(age.Round(time.Second)), bus.BriefDuration(time.Duration(settings.Lasts)*time.Second)).
		WithHint("unibusctl join; if that fails too, ask an admin to increase sso.lasts or correct the identity provider's clock")
}

func signInAgainError() error {
	return bus.E(bus.Forbidden, "sign in again").WithHint("unibusctl join")
}

// findAccountHolder returns the user who is linked to the SSO account a. During a key rotation both keys are linked, and the
// new one is returned once the rotation is complete. A revoked user always takes precedence.
//
// Two users share an account if the person registered again before an admin declared two providers to be the same. A suspended
// user then takes precedence, and otherwise the one with key k.
func findAccountHolder(s State, sso bus.SSOSettings, a bus.Account, k bus.UserKey) (holder bus.User, ok bool) {
	for e := range withPrefix(s.table.accounts, accountPrefix(a.Subject)) {
		u := e.user
		if !sameAccount(sso, *u.Account, a) || u.RotatedTo != nil {
			continue
		}
		preferred := holder.Status == bus.Active && u.Becomes == "" && (u.Status == bus.Suspended || u.Key == k)
		if !ok || holder.Becomes != "" || u.Status == bus.Revoked || preferred {
			holder = *u
			ok = true
		}
	}
	return holder, ok
}

// checkKeyReplacement returns an error unless a sign-in with t may replace the key of holder, the account's current user.
// keyInUse says that the new key belongs to another user, and replace that the user asked for the replacement.
func checkKeyReplacement(sso bus.SSO, t Token, holder bus.User, keyInUse, replace bool) error {
	switch {
	case holder.Status == bus.Revoked || (holder.Status == bus.Suspended && holder.Becomes != bus.Active):
		return checkSignInAllowed(sso, holder, t)
	case t.SignedIn.IsZero():
		return signInAgainError()
	case keyInUse:
		return bus.E(bus.Conflict, "this single sign-on account already belongs to user %s, who is registered with another key",
			holder.Handle).
			WithHint("unibusctl join URL --ca-pin HEX, in a new profile: --profile NAME")
	case !replace:
		return bus.E(bus.Conflict, "%s has a key on another machine", holder.Handle).
			WithHint("copy the profile from that machine, or revoke its key and use a new one here: unibusctl join ... --replace")
	case sso.NoReplace || holder.Role == bus.Admin:
		return bus.E(bus.Forbidden, "%s cannot replace their key by signing in", holder.Handle).
			WithHint("an admin runs: unibusctl user rotate %s --sign-pub KEY", holder.Handle)
	}
	return nil
}

// checkSignInAllowed rejects a user who is revoked or suspended, has another account, or needs an interactive sign-in.
// u is zero for a new user.
func checkSignInAllowed(sso bus.SSO, u bus.User, t Token) error {
	linked := u.Account != nil && sameAccount(sso.SSOSettings, *u.Account, t.account())
	switch {
	case u.Status == bus.Revoked:
		return bus.E(bus.Forbidden, "%s is revoked", u.Handle).
			WithHint("an admin runs: unibusctl user rotate %s --sign-pub KEY", u.Handle)
	case u.KeyDisabled: // a linked account could replace the key
		return bus.E(bus.Forbidden, "the key of %s is disabled", u.Handle)
	case u.Status == bus.Suspended && u.Becomes != bus.Active:
		return bus.E(bus.Forbidden, "%s is suspended", u.Handle).WithHint("an admin runs: unibusctl user resume %s", u.Handle)
	case u.Account != nil && !linked && u.Account.BelongsTo(sso.SSOSettings):
		return bus.E(bus.Conflict, "user %s is already linked to another account at the identity provider", u.Handle).
			WithHint("to unlink that account, an admin runs: unibusctl user set %s --no-account", u.Handle)
	case t.SignedIn.IsZero() && !linked:
		return signInAgainError()
	}
	return nil
}

// applyToken returns the user's account updated with a token. groupErr is set if the token has no group that grants
// access.
func applyToken(s State, sso bus.SSO, u bus.User, t Token) (a bus.Account, groupErr error) {
	a = t.account()
	if u.Account != nil && sameAccount(sso.SSOSettings, *u.Account, a) {
		a = *u.Account
		a.Issuer = t.Issuer
		a.Client = t.Client
	} else if u.Account != nil {
		a.Until = u.Account.Until
	} else if u.ExpiresAt != nil { // from an invite, or set by an admin
		a.Until = u.ExpiresAt
	}
	if granting := configuredGroups(sso, t.Groups); t.At.After(a.LastTokenTime()) {
		at := t.At.UTC().Truncate(time.Millisecond)
		switch {
		case len(granting) > 0:
			a.Groups = granting
			a.SeenAt = at
			a.LacksAt = nil
		case t.Groups == nil && (t.GroupsUnreadable || !missingClaimMeansNoGroups(s, sso.SSOSettings, u.Key)):
			a.LacksAt = &at
		default:
			a.Groups = []string{}
			a.LacksAt = &at
		}
	}
	if a.LacksAt != nil {
		return a, missingGroupsError(cmp.Or(sso.Claim, bus.SSOClaim), t.Groups)
	}
	if t.SignedIn.After(a.SignedInAt) {
		a.SignedInAt = t.SignedIn.UTC().Truncate(time.Millisecond)
	}
	return a, nil
}

func missingGroupsError(claim string, groups []string) error {
	if groups == nil {
		return bus.E(bus.Forbidden, "the provider does not say in which groups your account is: its token has no claim %.60q", claim).
			WithHint("ask an admin: you may be in no group, or a setting is missing, which unibusctl sso test names")
	}
	more := ""
	if len(groups) > 10 {
		groups = groups[:10]
		more = " and others"
	}
	return bus.E(bus.Forbidden, "your account is in no group that may use unibus: it is in %.60q%s", groups, more).
		WithHint("ask an admin for a group that opens rooms")
}

// configuredGroups returns those of the groups that the SSO settings list, sorted.
func configuredGroups(sso bus.SSO, groups []string) []string {
	out := []string{}
	for _, g := range sso.Groups {
		if slices.Contains(groups, g.Group) {
			out = append(out, g.Group)
		}
	}
	slices.Sort(out)
	return out
}

// WithSSOExpiry returns the user with the expiry that the current SSO settings imply. The expiry may move in either
// direction, but access that has already expired is not restored.
func WithSSOExpiry(s State, u bus.User) bus.User {
	sso, _ := SSO(s)
	if u.Account == nil || !u.Account.BelongsTo(sso.SSOSettings) || u.Status == bus.Revoked || u.ExpiredAt(s.Now) ||
		u.RotatedTo != nil {
		return u
	}
	end := u.Account.Expiry(sso.SSOSettings)
	u.ExpiresAt = &end
	return u
}

// WithAdminExpiry returns u, who must have an SSO account, with the admin-set expiry changed to until. nil clears that expiry.
// The user's access may still end earlier, when their sign-in expires.
func WithAdminExpiry(s State, u bus.User, until *time.Time) bus.User {
	sso, _ := SSO(s)
	a := *u.Account
	a.Until = until
	end := a.Expiry(sso.SSOSettings)
	if !a.BelongsTo(sso.SSOSettings) && u.ExpiresAt != nil { // the account's provider no longer refreshes access
		end = *u.ExpiresAt
		if until != nil && until.Before(end) {
			end = *until
		}
	}
	u.Account = &a
	u.ExpiresAt = &end
	return u
}

// GroupMembershipChanges returns the memberships to write so that u's rooms match their SSO groups, sorted by room. If reduce
// is true, it returns only the changes that remove a right; otherwise it returns all the others.
//
// Groups affect only the memberships that groups created. A manually granted role is kept, and a manually removed user is not
// added again. A present or former member keeps their topic permissions.
func GroupMembershipChanges(s State, u bus.User, reduce bool) (out []bus.Membership) {
	if u.Account == nil {
		return nil
	}
	sso, _ := SSO(s)
	if !u.Account.BelongsTo(sso.SSOSettings) {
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
		if m.AddedBy == bus.SSOActor && roles[m.Room] == "" {
			roles[m.Room] = ""
		}
	}
	for _, id := range slices.Sorted(maps.Keys(roles)) {
		room, _, _ := s.Room(id)
		if room.Status != bus.RoomActive || room.Encrypted || s.Unreadable(MemberKey(id, u.Key)) != nil {
			continue
		}
		old := transition.Current(s, id, u.Key)
		next, isChanged := transition.New(bus.SSOActor, s.Now, s.Level).FollowGroups(old, roles[id])
		isReduced := old.Status == bus.Present && roles[id].Rank() < old.PermanentRole().Rank()
		if isChanged && isReduced == reduce {
			out = append(out, next)
		}
	}
	return out
}
