package access

import (
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
)

// This file decides what happens to accounts when the identity provider changes, or stops naming groups.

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

func holdsAccount(u *bus.User) bool {
	return u.Kind().UsesSSO() && u.RotatedTo == nil && u.Becomes == ""
}

// describeRestriction describes the restriction that a user would escape by signing in as a new user, or returns "".
func describeRestriction(s State, sso bus.SSOSettings, u bus.User) string {
	switch {
	case u.Status != bus.Active:
		return string(u.Status)
	case u.Account.Until != nil:
		return "limited by an end date"
	}
	for _, g := range sso.Groups {
		for _, r := range g.Rooms {
			m, _, _ := s.Membership(r.Room, u.Key)
			if by := RemovedBy(s, r.Room, u.Key); m.Status != bus.Present && by != "" && by != u.Key.NKey() {
				return fmt.Sprintf("removed from room %s", r.Room)
			}
		}
	}
	return ""
}

// MayChangeProvider returns a bus.Invalid error if the SSO settings to would let a revoked, suspended or otherwise restricted
// user sign in as a new user. Listing that user's identity provider in to.Previous avoids the error. The check uses the stored
// accounts, because switching SSO off discards the old settings.
func MayChangeProvider(s State, to bus.SSOSettings) error {
	was, _ := SSO(s)
	moved := was.Issuer != to.Issuer || was.Client != to.Client
	if to.Issuer == "" || (!moved && slices.Equal(was.Previous, to.Previous)) {
		return nil
	}
	if current := (bus.Account{Issuer: was.Issuer, Client: was.Client}); !current.BelongsTo(to) {
		// An entry that was left over would hand the accounts of one provider to the subjects of another.
		for _, p := range was.Previous {
			if p.Same && slices.Contains(to.Previous, p) {
				return bus.E(bus.Invalid,
					"sso.previous sets same_provider for %s, but not for %s, which replaced it",
					p.Issuer, was.Issuer).
					WithHint("list both in sso.previous, with the same value for same_provider")
			}
		}
	}
	var unlisted *bus.Account
	var people []string
	for _, u := range accountHolders(s) {
		a := u.Account
		if _, listed := to.PreviousOf(*a); listed || a.BelongsTo(to) {
			continue
		}
		if unlisted != nil && (a.Issuer != unlisted.Issuer || a.Client != unlisted.Client) { // the error names one provider
			continue
		}
		if reason := describeRestriction(s, to, u); reason != "" {
			unlisted = a
			people = append(people, fmt.Sprintf("%s (%s)", u.Handle, reason))
		}
	}
	if unlisted == nil {
		return nil
	}
	const maxNamed = 10
	if len(people) > maxNamed {
		people = append(people[:maxNamed], fmt.Sprintf("and %d more", len(people)-maxNamed))
	}
	return bus.E(bus.Invalid, "%s could sign in under a new name: their accounts belong to issuer %s, client %s",
		strings.Join(people, ", "), unlisted.Issuer, unlisted.Client).
		WithHint("add that issuer and client to sso.previous. Set same_provider to true if users keep their subject IDs, or false if not")
}

// checkNewUser returns an error if the new user of token t appears to be a revoked or otherwise restricted user of an earlier
// identity provider. It matches by name, and also by subject unless an admin has declared the providers to be different. A
// different person with the same name needs an invite.
func checkNewUser(s State, sso bus.SSOSettings, t Token) error {
	similar := slices.Collect(withPrefix(s.table.usersByHandle, string(bus.HandleFrom(t.Name))+" "))
	for _, e := range slices.AppendSeq(similar, withPrefix(s.table.accounts, accountPrefix(t.Subject))) {
		u := *e.user
		if !holdsAccount(&u) || u.Account.BelongsTo(sso) {
			continue
		}
		_, differs := sso.PreviousOf(*u.Account)
		if u.Handle != bus.HandleFrom(t.Name) && (differs || u.Account.Subject != t.Subject) {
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

// missingClaimMeansNoGroups decides whether a token without a groups claim means that its user is in no group. Dex,
// Keycloak and Entra ID omit an empty claim. But a misconfigured provider omits it for everybody, so only the first few
// users lose their rooms in this way, until a token has the claim again.
func missingClaimMeansNoGroups(s State, sso bus.SSOSettings, user bus.UserKey) bool {
	users := slices.DeleteFunc(accountHolders(s), func(u bus.User) bool { return !u.Account.BelongsTo(sso) })
	if len(users) == 0 {
		return false
	}
	lastNamed := slices.MaxFunc(users, func(a, b bus.User) int { return a.Account.SeenAt.Compare(b.Account.SeenAt) }).Account.SeenAt
	active, lacking := 0, 0
	for _, u := range users {
		if u.ActiveAt(s.Now) {
			active++
		}
		if at := u.Account.LacksAt; u.Key != user && u.Status != bus.Revoked && at != nil && !at.Before(lastNamed) {
			lacking++
		}
	}
	return lacking < maxUsersWithoutClaim(active)
}

// maxUsersWithoutClaim returns how many users in a row may lose their rooms because their ID token has no groups claim. The
// limit is a tenth of people or three, whichever is larger, but at most half of people, and at least one.
func maxUsersWithoutClaim(people int) int {
	return max(1, min(max(3, people/10), people/2))
}
