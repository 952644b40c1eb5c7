package access

import (
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
)

// This file decides what happens to single sign-on accounts when the identity provider changes, or stops reporting
// groups.

// sameAccount reports whether a and b are the same subject at the configured identity provider, under any of its addresses.
func sameAccount(sso bus.SSOSettings, a, b bus.Account) bool {
	return a.Subject == b.Subject && a.BelongsTo(sso) && b.BelongsTo(sso)
}

// accountHolders returns the users who have a single sign-on account. It omits keys that were replaced or are not yet active.
func accountHolders(s State) (users []bus.User) {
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
func holdsAccount(u *bus.User) bool {
	return u.Kind().UsesSSO() && u.RotatedTo == nil && u.Becomes == ""
}

// describeRestriction describes the restriction that the single sign-on user u would escape by signing in as a new
// user: a revocation, suspension, admin-set expiry, or removal from a room. It returns "" if there is none.
func describeRestriction(s State, sso bus.SSOSettings, u bus.User) string {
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

// MayChangeProvider returns a bus.Invalid error if the proposed single sign-on settings would let a revoked, suspended
// or otherwise restricted user sign in as a new user. Listing that user's identity provider in proposed.Previous avoids
// the error.
func MayChangeProvider(s State, proposed bus.SSOSettings) error {
	stored, _ := SSO(s)
	providerChanged := stored.Issuer != proposed.Issuer || stored.Client != proposed.Client
	if proposed.Issuer == "" || (!providerChanged && slices.Equal(stored.Previous, proposed.Previous)) {
		return nil
	}

	// Previous lists the earlier providers, and Same marks one whose users keep their identity under the current
	// provider. When switching to a different provider, reject a leftover entry with that mark. It would hand the
	// accounts of one provider to the users of another.
	if storedProvider := (bus.Account{Issuer: stored.Issuer, Client: stored.Client}); !storedProvider.BelongsTo(proposed) {
		for _, p := range stored.Previous {
			if p.Same && slices.Contains(proposed.Previous, p) {
				return bus.E(bus.Invalid,
					"sso.previous sets same_provider for %s, but not for %s, which replaced it",
					p.Issuer, stored.Issuer).
					WithHint("list both in sso.previous, with the same value for same_provider")
			}
		}
	}

	// Find the restricted users whose provider the new settings don't mention. Use the stored accounts, because
	// switching single sign-on off discards the old settings.
	var unlisted *bus.Account
	var restrictedUsers []string
	for _, u := range accountHolders(s) {
		account := u.Account
		if _, listed := proposed.PreviousOf(*account); listed || account.BelongsTo(proposed) {
			continue
		}
		if unlisted != nil && (account.Issuer != unlisted.Issuer || account.Client != unlisted.Client) { // the error names one provider
			continue
		}
		if reason := describeRestriction(s, proposed, u); reason != "" {
			unlisted = account
			restrictedUsers = append(restrictedUsers, fmt.Sprintf("%s (%s)", u.Handle, reason))
		}
	}

	if unlisted == nil {
		return nil
	}
	const maxNamed = 10
	if len(restrictedUsers) > maxNamed {
		restrictedUsers = append(restrictedUsers[:maxNamed], fmt.Sprintf("and %d more", len(restrictedUsers)-maxNamed))
	}
	return bus.E(bus.Invalid, "%s could sign in under a new name: their accounts belong to issuer %s, client %s",
		strings.Join(restrictedUsers, ", "), unlisted.Issuer, unlisted.Client).
		WithHint("add that issuer and client to sso.previous. Set same_provider to true if users keep their subject IDs, or false if not")
}

// checkNewUser returns an error if somebody who signs in for the first time, with the ID token t, appears to be a
// revoked or otherwise restricted user of an earlier identity provider. A different person with the same name needs an
// invite.
func checkNewUser(s State, sso bus.SSOSettings, t Token) error {
	// The candidates are the users with the same username, and those with the same subject (the provider's ID for a
	// person). Only accounts from earlier providers matter.
	sameName := slices.Collect(withPrefix(s.table.usersByHandle, string(bus.HandleFrom(t.Name))+" "))
	for _, e := range slices.AppendSeq(sameName, withPrefix(s.table.accounts, accountPrefix(t.Subject))) {
		u := *e.user
		if !holdsAccount(&u) || u.Account.BelongsTo(sso) {
			continue
		}

		// The same username always counts as a match. The same subject counts unless an admin has declared the
		// providers to be different, by listing the earlier one without marking it as the same.
		_, declaredDifferent := sso.PreviousOf(*u.Account)
		if u.Handle != bus.HandleFrom(t.Name) && (declaredDifferent || u.Account.Subject != t.Subject) {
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

// missingClaimMeansNoGroups reports whether an ID token without a groups claim should be taken to mean that user is in
// no group, and so loses their rooms.
//
// Dex, Keycloak and Entra ID omit the claim for a user without groups, but a misconfigured provider omits it for
// everybody. So the result is true only for the first few such users in a row. The count starts again when anybody's
// token has groups.
func missingClaimMeansNoGroups(s State, sso bus.SSOSettings, user bus.UserKey) bool {
	users := slices.DeleteFunc(accountHolders(s), func(u bus.User) bool { return !u.Account.BelongsTo(sso) })
	if len(users) == 0 {
		return false
	}

	// Count the other users whose token had no group (LacksAt) since the last time that anybody's token had one
	// (SeenAt).
	lastSeenWithGroups := slices.MaxFunc(users, func(a, b bus.User) int { return a.Account.SeenAt.Compare(b.Account.SeenAt) }).Account.SeenAt
	active, withoutGroups := 0, 0
	for _, u := range users {
		if u.ActiveAt(s.Now) {
			active++
		}
		if at := u.Account.LacksAt; u.Key != user && u.Status != bus.Revoked && at != nil && !at.Before(lastSeenWithGroups) {
			withoutGroups++
		}
	}
	return withoutGroups < maxUsersWithoutClaim(active)
}

// maxUsersWithoutClaim returns how many users in a row may lose their rooms because their ID token has no groups claim.
// The limit is a tenth of the active users or three, whichever is larger, but at most half of them, and at least one.
func maxUsersWithoutClaim(activeUsers int) int {
	return max(1, min(max(3, activeUsers/10), activeUsers/2))
}
