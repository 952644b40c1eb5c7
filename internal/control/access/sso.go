package access

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/ssorule"
	"unibus.internal/internal/control/transition"
	"unibus.internal/internal/natsd/stream"
)

// This file makes the single sign-on (OIDC) decisions: which user an account belongs to, when their access expires, and
// which rooms their groups grant.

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
	Name                    string    // a suggested username; never used to identify the user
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
	User     record.User // the user record with the SSO account; without key and username if New
	// Lacks is set if the token has no group that grants access. The caller must still write the user record, and then return
	// this error. It is nil if the sign-in succeeds.
	Lacks error
}

// Admit decides a single sign-on. Somebody presents an ID token from the identity provider, and the key that they want
// to use. The result has the user record that the caller should write. "Account" here means the person's identity at
// the provider. If that is linked to a key on another host, replace asks for key to take over from it.
//
// There are three outcomes:
//
//   - The sign-in succeeds: the error and Admission.Lacks are nil.
//   - It is rejected with an error, and the caller must write nothing.
//   - It is rejected because a known user has lost their groups. That loss must be stored, so the error is nil. The
//     caller writes the record, and then reports Admission.Lacks.
//
// No token overrides a revocation or suspension. A token that isn't newer than the previous ones changes nothing, so a
// stolen or replayed token can't restore a group.
func Admit(s State, token Token, key bus.UserKey, replace bool) (Admission, error) {
	sso, _ := SSO(s)
	if sso.Issuer == "" || token.Issuer != sso.Issuer || token.Client != sso.Client {
		return Admission{}, bus.E(bus.Conflict, "the identity provider was changed a moment ago").
			WithHint("unibusctl join")
	}

	admission, err := identifySignIn(s, sso, token, key, replace)
	if err != nil {
		return Admission{}, err
	}
	user := admission.User

	if err := checkSignInAllowed(sso, user, token); err != nil {
		return Admission{}, err
	}
	if admission.New {
		if err := checkNewUser(s, sso.SSOSettings, token); err != nil {
			return Admission{}, err
		}
	}

	// Update the account from the token, and check that it still gives access.
	account, groupErr := applyToken(s, sso, user, token)
	expiry := account.Expiry(sso.SSOSettings)
	wasAlreadyLinked := user.Account != nil && sameAccount(sso.SSOSettings, *user.Account, account)
	replacesKey := admission.Replaces != bus.UserKey{}
	switch {
	case groupErr != nil && (!wasAlreadyLinked || replacesKey):
		return Admission{}, groupErr
	// Store the loss of the groups, and reject the sign-in through Lacks.
	case groupErr != nil:
		admission.User.Account = &account
		admission.Lacks = groupErr
		return admission, nil
	case account.Until != nil && !s.Now.Before(*account.Until):
		return Admission{}, bus.E(bus.Forbidden, "can't sign in: an admin set the access of %s to expire at %s", user.Handle,
			account.Until.UTC().Format(time.RFC3339)).
			WithHint("to remove the expiry, an admin runs: unibusctl user set %s --expires never", user.Handle)
	case !s.Now.Before(expiry) && !token.SignedIn.IsZero(): // already expired, although the user has just signed in
		return Admission{}, backdatedTokenError(s.Now.Sub(token.At), sso.SSOSettings)
	case !s.Now.Before(expiry):
		return Admission{}, signInAgainError()
	}

	// Record the gap if the user's access had expired.
	if admission.User.ExpiredAt(s.Now) {
		now := s.Now.UTC().Truncate(time.Millisecond)
		admission.User.InterruptedAt = &now
	}
	admission.User.Account = &account
	admission.User.ExpiresAt = &expiry
	return admission, nil
}

// identifySignIn works out who is signing in with token and key, and which earlier key of theirs is replaced, if any.
// Normally that is the user with this key, or a new user if the key is unregistered. replace says that the person has
// asked for key to take over from their key on another host.
func identifySignIn(s State, sso bus.SSO, token Token, key bus.UserKey, replace bool) (Admission, error) {
	user, _, isRegistered := s.User(key)
	if !isRegistered && s.Unreadable(key.Hex()) != nil {
		return Admission{}, s.UserNotFoundError(key)
	}

	// If the account belongs to a user with another key, that user is the one signing in, and wants to replace their
	// key. The new key must be unused: either unregistered, or registered by an earlier attempt at the same replacement
	// (Rotates names the key that it replaces).
	linkedUser, hasLinkedUser := findAccountHolder(s, sso.SSOSettings, token.account(), key)
	if hasLinkedUser && linkedUser.Key != key {
		isEarlierAttempt := user.Rotates != nil && *user.Rotates == linkedUser.Key
		keyInUse := isRegistered && !isEarlierAttempt
		if err := checkKeyReplacement(sso, token, linkedUser, keyInUse, replace); err != nil {
			return Admission{}, err
		}
		return Admission{User: linkedUser, Replaces: linkedUser.Key}, nil
	}

	admission := Admission{New: !isRegistered, User: user}
	if user.Becomes == "" {
		return admission, nil
	}

	// A replacement by this key was interrupted (Becomes is set until it finishes). Resume it only if the old key's
	// record already names this key as its successor (RotatedTo).
	oldKey, _, _ := s.User(*user.Rotates)
	if oldKey.RotatedTo == nil || *oldKey.RotatedTo != key {
		return Admission{}, bus.E(bus.Conflict, "the key rotation for %s hasn't finished, so the new key can't be used yet", user.Handle).
			WithHint("to finish the rotation, an admin runs: unibusctl user rotate %s --sign-pub %s", oldKey.Key.NKey(), key.NKey())
	}
	admission.Replaces = oldKey.Key
	return admission, nil
}

// backdatedTokenError explains why a sign-in that has just happened gives no access. Entra ID, for example, backdates
// its tokens by five minutes.
func backdatedTokenError(age time.Duration, settings bus.SSOSettings) error {
	return bus.E(bus.Forbidden,
		"the identity provider's token is %s old, but access lasts only %s: sign in again, unless the provider backdates tokens",
		bus.BriefDuration(age.Round(time.Second)), bus.BriefDuration(time.Duration(settings.Lasts)*time.Second)).
		WithHint("unibusctl join; if that fails too, ask an admin to increase sso.lasts or correct the identity provider's clock")
}

func signInAgainError() error {
	return bus.E(bus.Forbidden, "sign in again").WithHint("unibusctl join")
}

// findAccountHolder returns the user who is linked to a single sign-on account, or false if there is none. signInKey is
// the key with which somebody is signing in.
//
// Several user records can match. During a key rotation, both keys are linked. Also, a person may have registered
// twice, before an admin declared two identity providers to be the same. The order of preference is:
//
//   - a revoked user
//   - a suspended user
//   - the user with signInKey
//   - any other active user
//   - the new key of an unfinished rotation (Becomes is set)
func findAccountHolder(s State, sso bus.SSOSettings, account bus.Account, signInKey bus.UserKey) (best record.User, ok bool) {
	for e := range withPrefix(s.table.accounts, accountPrefix(account.Subject)) {
		candidate := e.user
		if !sameAccount(sso, *candidate.Account, account) || candidate.RotatedTo != nil {
			continue // another account, or a key that has been replaced
		}

		// Keep the best match so far. An active user gives way to a suspended one, or to the one with signInKey.
		beatsActiveUser := best.Status == bus.Active && candidate.Becomes == "" && (candidate.Status == bus.Suspended || candidate.Key == signInKey)
		if !ok || // this is the first match
			best.Becomes != "" || // anything beats an unfinished rotation
			candidate.Status == bus.Revoked || // a revoked user beats anything
			beatsActiveUser {
			best = *candidate
			ok = true
		}
	}
	return best, ok
}

// checkKeyReplacement returns an error unless a single sign-on with the ID token t may give holder a new key. holder is
// the user who is already linked to the token's account, under another key. keyInUse says that the new key belongs to a
// different user, and replace says that the user asked for the replacement.
func checkKeyReplacement(sso bus.SSO, t Token, holder record.User, keyInUse, replace bool) error {
	switch {
	// During a key rotation, the new key is suspended until the rotation completes, and Becomes holds its status
	// afterwards. That doesn't count as a real suspension.
	case holder.Status == bus.Revoked || (holder.Status == bus.Suspended && holder.Becomes != bus.Active):
		return checkSignInAllowed(sso, holder, t) // reports the revocation or suspension
	case t.SignedIn.IsZero(): // a refreshed token, not an interactive sign-in
		return signInAgainError()
	case keyInUse:
		return bus.E(bus.Conflict, "this single sign-on account already belongs to user %s, who is registered with another key",
			holder.Handle).
			WithHint("unibusctl join URL --ca-pin HEX, in a new profile: --profile NAME")
	case !replace:
		return bus.E(bus.Conflict, "%s has a key on another machine", holder.Handle).
			WithHint("copy the profile from that machine, or revoke its key and use a new one here: unibusctl join ... --replace")
	case sso.NoReplace || holder.Role == bus.Admin: // NoReplace: an admin has turned this feature off
		return bus.E(bus.Forbidden, "%s cannot replace their key by signing in", holder.Handle).
			WithHint("an admin runs: unibusctl user rotate %s --sign-pub KEY", holder.Handle)
	}
	return nil
}

// checkSignInAllowed returns an error if u may not sign in with the ID token t: u is revoked, suspended or linked to
// another account, has a disabled key, or needs an interactive sign-in. u is zero for a new user.
func checkSignInAllowed(sso bus.SSO, u record.User, t Token) error {
	linked := u.Account != nil && sameAccount(sso.SSOSettings, *u.Account, t.account())
	switch {
	case u.Status == bus.Revoked:
		return bus.E(bus.Forbidden, "%s is revoked", u.Handle).
			WithHint("an admin runs: unibusctl user rotate %s --sign-pub KEY", u.Handle)
	case u.Kind().HasHome(): // their groups could give them more than that account
		return bus.E(bus.Forbidden, "%s is confined to account %s, and can't use single sign-on", u.Handle, u.Home)
	case u.KeyDisabled: // a linked account could otherwise replace the disabled key
		return bus.E(bus.Forbidden, "the key of %s is disabled", u.Handle)
	case u.Status == bus.Suspended && u.Becomes != bus.Active: // a new key is suspended until its rotation completes, and then Becomes active
		return bus.E(bus.Forbidden, "%s is suspended", u.Handle).WithHint("an admin runs: unibusctl user resume %s", u.Handle)
	case u.Account != nil && !linked && u.Account.BelongsTo(sso.SSOSettings):
		return bus.E(bus.Conflict, "user %s is already linked to another account at the identity provider", u.Handle).
			WithHint("to unlink that account, an admin runs: unibusctl user set %s --no-sso", u.Handle)
	case t.SignedIn.IsZero() && !linked: // a refreshed token can't link an account
		return signInAgainError()
	}
	return nil
}

// applyToken returns u's single sign-on account (their identity at the provider), updated from an ID token. groupErr is
// set if the newest token seen for the account has no group that grants access.
//
// The account keeps three times:
//
//   - SeenAt: the newest token that had such a group.
//   - LacksAt: a later token that had none, or nil.
//   - SignedInAt: the last interactive sign-in, as opposed to a token refresh.
func applyToken(s State, sso bus.SSO, u record.User, token Token) (account bus.Account, groupErr error) {
	// Start from the stored account if it is the same one. Otherwise carry over only the admin-set expiry (Until).
	account = token.account()
	if u.Account != nil && sameAccount(sso.SSOSettings, *u.Account, account) {
		account = *u.Account
		account.Issuer = token.Issuer
		account.Client = token.Client
	} else if u.Account != nil {
		account.Until = u.Account.Until
	} else if u.ExpiresAt != nil { // from an invite, or set by an admin
		account.Until = u.ExpiresAt
	}

	// Take the groups only from a token that is newer than all earlier ones, so that a replay changes nothing.
	if grantingGroups := configuredGroups(sso, token.Groups); token.At.After(account.LastTokenTime()) {
		issuedAt := token.At.UTC().Truncate(time.Millisecond)
		switch {
		case len(grantingGroups) > 0:
			account.Groups = grantingGroups
			account.SeenAt = issuedAt
			account.LacksAt = nil
		// The token has no usable groups claim, which doesn't prove that the user has no groups. Either the claim
		// couldn't be read, or the provider omits it for so many users that it seems misconfigured.
		case token.Groups == nil && (token.GroupsUnreadable || !missingClaimMeansNoGroups(s, sso.SSOSettings, u.Key)):
			// Keep the stored groups, but don't extend the user's access.
			account.LacksAt = &issuedAt
		default: // the user is in no group that grants access
			account.Groups = []string{}
			account.LacksAt = &issuedAt
		}
	}

	if account.LacksAt != nil {
		return account, missingGroupsError(cmp.Or(sso.Claim, protocol.SSOClaim), token.Groups)
	}
	if token.SignedIn.After(account.SignedInAt) {
		account.SignedInAt = token.SignedIn.UTC().Truncate(time.Millisecond)
	}
	return account, nil
}

// missingGroupsError returns the error for a user whose ID token has no group that grants access. groups is nil if the
// token has no such claim at all. The message lists at most ten groups.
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

// configuredGroups returns the elements of groups that the single sign-on settings list, sorted.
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
func WithSSOExpiry(s State, u record.User) record.User {
	sso, _ := SSO(s)

	// Leave the user alone unless they are linked to the current identity provider, and their key is still valid.
	if u.Account == nil || !u.Account.BelongsTo(sso.SSOSettings) || u.Status == bus.Revoked || u.ExpiredAt(s.Now) ||
		u.RotatedTo != nil {
		return u
	}

	expiry := u.Account.Expiry(sso.SSOSettings)
	u.ExpiresAt = &expiry
	return u
}

// WithAdminExpiry returns u, who must have an SSO account, with the admin-set expiry changed to until. nil clears that expiry.
// The user's access may still end earlier, when their sign-in expires.
func WithAdminExpiry(s State, u record.User, until *time.Time) record.User {
	sso, _ := SSO(s)
	account := *u.Account
	account.Until = until

	expiry := account.Expiry(sso.SSOSettings)

	// If the account is from an earlier identity provider, nothing renews it, so the expiry can only be brought
	// forward.
	if !account.BelongsTo(sso.SSOSettings) && u.ExpiresAt != nil {
		expiry = *u.ExpiresAt
		if until != nil && until.Before(expiry) {
			expiry = *until
		}
	}

	u.Account = &account
	u.ExpiresAt = &expiry
	return u
}

// GroupPass selects one of the two passes in which a user's memberships follow their groups.
type GroupPass int

const (
	// ReducingPass has the changes that lower or remove a role.
	ReducingPass GroupPass = iota
	// GrantingPass has all other changes.
	GrantingPass
)

// GroupMembershipChanges returns the memberships to write so that u's rooms match their single sign-on groups, sorted
// by room. The caller applies them in two passes, and gets only the changes of the given one.
//
// Groups affect only the memberships that groups created. A manually granted role is kept, and a manually removed user
// is not added again. A current or former member keeps their topic permissions.
func GroupMembershipChanges(s State, u record.User, pass GroupPass) (changes []record.Membership) {
	// Account is the user's single sign-on identity. It must be from the current identity provider.
	if u.Account == nil {
		return nil
	}
	sso, _ := SSO(s)
	if !u.Account.BelongsTo(sso.SSOSettings) {
		return nil
	}

	roles := ssorule.RoomsOf(sso.SSOSettings, u.Account.Groups)

	// Add an entry with an empty role for each room that a group used to give but no longer does.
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

		current := transition.Current(s, id, u.Key)
		updated, isChanged := transition.New(bus.SSOActor, s.Now).FollowGroups(current, roles[id])
		isReduced := current.Status == bus.Present && roles[id].Rank() < current.PermanentRole().Rank()
		if isChanged && isReduced == (pass == ReducingPass) {
			changes = append(changes, updated)
		}
	}
	return changes
}
