package access

import (
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// This file decides what happens to single sign-on accounts when the identity provider changes, or stops reporting
// groups.

// sameAccount reports whether a and b are the same subject at the configured identity provider, under any of its addresses.
func sameAccount(sso bus.SSOSettings, a, b bus.Account) bool {
	return a.Subject == b.Subject && a.BelongsTo(sso) && b.BelongsTo(sso)
}

// accountHolders returns the users who have a single sign-on account. It omits keys that were replaced or are not yet active.
func accountHolders(s State) (users []record.User) {
	s.table.usersByHandle.Scan(func(_ string, e *entry) bool {
		if u := e.user; holdsAccount(u) {
			users = append(users, *u)
		}
		return true
	})
	return users
}

// holdsAccount reports whether u has a single sign-on account, and is neither a replaced key nor one that isn't active
// yet.
func holdsAccount(u *record.User) bool {
	return u.Kind().UsesSSO() && u.RotatedTo == nil && u.Becomes == ""
}

// describeRestriction describes the restriction that the single sign-on user u would escape by signing in as a new
// user: a revocation, suspension, admin-set expiry, or removal from a room. It returns "" if there is none.
func describeRestriction(s State, sso bus.SSOSettings, u record.User) string {
	switch {
	case u.Status != bus.Active:
		return string(u.Status)
	case u.Account.Until != nil:
		return "limited by an end date"
	}

	// Look for a room that a group gives, and from which somebody else has removed u. A new user would regain that
	// room. Leaving a room voluntarily isn't a restriction.
	for _, g := range sso.Groups {
		for _, r := range g.Rooms {
			m, _, _ := s.Membership(r.Room, u.Key)
			if remover := RemovedBy(s, r.Room, u.Key); m.Status != bus.Present && remover != "" && remover != u.Key.NKey() {
				return fmt.Sprintf("removed from room %s", r.Room)
			}
		}
	}
	return ""
}

// MayChangeProvider returns a bus.Invalid error if it is unsafe to switch to the proposed single sign-on settings. The
// main danger is that a revoked, suspended or otherwise restricted user isn't recognized at the new identity provider,
// and signs in as a new user.
//
// The admin avoids the error by listing the old provider in proposed.Previous. An entry there is marked Same if its
// users keep their identities at the current provider. (A bus.Account is such an identity.)
func MayChangeProvider(s State, proposed bus.SSOSettings) error {
	stored, _ := SSO(s)
	providerChanged := stored.Issuer != proposed.Issuer || stored.Client != proposed.Client
	if proposed.Issuer == "" || (!providerChanged && slices.Equal(stored.Previous, proposed.Previous)) { // single sign-on is being turned off, or the providers stay the same
		return nil
	}

	// Reject a stale Same mark. Suppose that A was marked as the same as B, and B is now replaced by an unrelated C.
	// Keeping the mark would hand A's identities to the users of C.
	//
	// BelongsTo looks only at the issuer and client, so an Account with just those asks whether proposed continues the
	// stored provider.
	if storedProvider := (bus.Account{Issuer: stored.Issuer, Client: stored.Client}); !storedProvider.BelongsTo(proposed) {
		for _, earlier := range stored.Previous {
			if earlier.Same && slices.Contains(proposed.Previous, earlier) {
				return bus.E(bus.Invalid,
					"sso.previous sets same_provider for %s, but not for %s, which replaced it",
					earlier.Issuer, stored.Issuer).
					WithHint("list both in sso.previous, with the same value for same_provider")
			}
		}
	}

	// Find the restricted users whose provider the new settings don't mention. Go by the users' own identities, because
	// switching single sign-on off discards the old settings.
	var firstAtRisk *bus.Account // the identity of the first such user, or nil
	var restrictedUsers []string
	for _, u := range accountHolders(s) {
		identity := u.Account
		if _, listed := proposed.PreviousOf(*identity); listed || identity.BelongsTo(proposed) {
			continue
		}

		// The error can name only one provider, so after the first find, skip the users of other providers.
		if firstAtRisk != nil && (identity.Issuer != firstAtRisk.Issuer || identity.Client != firstAtRisk.Client) {
			continue
		}
		if reason := describeRestriction(s, proposed, u); reason != "" {
			firstAtRisk = identity
			restrictedUsers = append(restrictedUsers, fmt.Sprintf("%s (%s)", u.Handle, reason))
		}
	}

	if firstAtRisk == nil {
		return nil
	}
	const maxNamed = 10
	if len(restrictedUsers) > maxNamed {
		restrictedUsers = append(restrictedUsers[:maxNamed], fmt.Sprintf("and %d more", len(restrictedUsers)-maxNamed))
	}
	return bus.E(bus.Invalid, "%s could sign in under a new name: their accounts belong to issuer %s, client %s",
		strings.Join(restrictedUsers, ", "), firstAtRisk.Issuer, firstAtRisk.Client).
		WithHint("add that issuer and client to sso.previous. Set same_provider to true if users keep their subject IDs, or false if not")
}

// checkNewUser keeps a revoked or otherwise restricted user from coming back as a new user after a change of identity
// provider. It is called for a first sign-in, and returns an error if the ID token seems to belong to such a user.
// Somebody who merely has the same name needs an invite.
func checkNewUser(s State, sso bus.SSOSettings, token Token) error {
	// Look at the users with the token's username, and those with its subject (the provider's ID for a person). The
	// username index is keyed by "<username> <key>", so the trailing space makes the match exact.
	sameNameUsers := slices.Collect(withPrefix(s.table.usersByHandle, string(bus.HandleFrom(token.Name))+" "))
	for _, e := range slices.AppendSeq(sameNameUsers, withPrefix(s.table.accounts, accountPrefix(token.Subject))) {
		u := *e.user

		// Only users of other providers matter. BelongsTo accepts the current provider, and earlier ones that an admin
		// has marked as the same.
		if !holdsAccount(&u) || u.Account.BelongsTo(sso) {
			continue
		}

		// So if this user's provider is listed among the earlier ones, the admin has declared it unrelated, and an
		// equal subject is a coincidence.
		_, isUnrelatedProvider := sso.PreviousOf(*u.Account)

		// With a different username, it can be the same person only if the subject is equal and the provider might be
		// related.
		if u.Handle != bus.HandleFrom(token.Name) && (isUnrelatedProvider || u.Account.Subject != token.Subject) {
			continue
		}
		if reason := describeRestriction(s, sso, u); reason != "" {
			return bus.E(bus.Forbidden,
				"can't sign in: at a previous identity provider, your account appears to have belonged to %s, who is %s",
				u.Handle,
				reason).
				WithHint("contact an admin. If you are a different person, they can invite you: unibusctl invite create")
		}
	}
	return nil
}

// missingClaimMeansNoGroups decides how to read an ID token for user that has no groups claim. True means that they
// really are in no group, and lose their rooms. False means that the provider seems misconfigured.
//
// Dex, Keycloak and Entra ID omit the claim for a user without groups, but a misconfigured provider omits it for
// everybody. So the first few users in a row are believed, and later ones are not. Any token that has groups ends the
// streak.
func missingClaimMeansNoGroups(s State, sso bus.SSOSettings, user bus.UserKey) bool {
	users := slices.DeleteFunc(accountHolders(s), func(u record.User) bool { return !u.Account.BelongsTo(sso) })
	if len(users) == 0 {
		return false
	}

	// Each user's record has the time of their last token with groups (SeenAt), and of any later token without
	// (LacksAt). So the current streak began at the latest SeenAt of all.
	lastSeenWithGroups := slices.MaxFunc(users, func(a, b record.User) int { return a.Account.SeenAt.Compare(b.Account.SeenAt) }).Account.SeenAt

	// The streak consists of the other users whose LacksAt is no earlier than that. How long it may get depends on the
	// number of active users.
	activeUsers, grouplessStreak := 0, 0
	for _, u := range users {
		if u.ActiveAt(s.Now) {
			activeUsers++
		}
		if lastSeenWithoutGroups := u.Account.LacksAt; u.Key != user && u.Status != bus.Revoked && lastSeenWithoutGroups != nil && !lastSeenWithoutGroups.Before(lastSeenWithGroups) {
			grouplessStreak++
		}
	}
	return grouplessStreak < maxUsersWithoutClaim(activeUsers)
}

// maxUsersWithoutClaim returns how many users in a row may lose their rooms because their ID token has no groups claim.
// The limit is a tenth of the active users or three, whichever is larger, but at most half of them, and at least one.
func maxUsersWithoutClaim(activeUsers int) int {
	return max(1, min(max(3, activeUsers/10), activeUsers/2))
}
