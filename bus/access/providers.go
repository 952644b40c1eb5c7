package access

import (
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
)

// This file decides what happens to accounts when the identity provider changes, or stops naming groups.

// sameAccount reports whether two accounts are the same person at the present provider, under any of its addresses.
func sameAccount(sso bus.SSOSettings, a, b bus.Account) bool {
	return a.Subject == b.Subject && a.Of(sso) && b.Of(sso)
}

// accountHolders returns the users with an account, each under their present key.
func accountHolders(s State) (users []bus.User) {
	s.table.names.Scan(func(_ string, e *entry) bool {
		if u := e.user; u.Account != nil && u.RotatedTo == nil && u.Becomes == "" {
			users = append(users, *u)
		}
		return true
	})
	return users
}

// restriction returns the decision that a user would escape by signing in as somebody new, or "".
func restriction(s State, sso bus.SSOSettings, u bus.User) string {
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

// MayChangeProvider refuses settings under which a revoked, suspended or otherwise restricted user could sign in as
// somebody new, unless they say what has become of that user's provider. It compares with the accounts, not with the
// settings before, because switching SSO off forgets those. The error is Invalid.
func MayChangeProvider(s State, to bus.SSOSettings) error {
	was, _ := SSO(s)
	moved := was.Issuer != to.Issuer || was.Client != to.Client
	if to.Issuer == "" || !moved && slices.Equal(was.Previous, to.Previous) {
		return nil
	}
	if current := (bus.Account{Issuer: was.Issuer, Client: was.Client}); !current.Of(to) {
		// An entry that was left over would hand the accounts of one provider to the subjects of another.
		for _, p := range was.Previous {
			if p.Same && slices.Contains(to.Previous, p) {
				return bus.E(bus.Invalid, "previous says that %s is the same provider as the new one, but not that %s is, which took it over", p.Issuer, was.Issuer).
					WithHint("list both under previous, with the same value of same_provider")
			}
		}
	}
	var unlisted *bus.Account
	var people []string
	for _, u := range accountHolders(s) {
		a := u.Account
		if _, listed := to.PreviousOf(*a); listed || a.Of(to) || unlisted != nil && (a.Issuer != unlisted.Issuer || a.Client != unlisted.Client) {
			continue
		}
		if why := restriction(s, to, u); why != "" {
			unlisted, people = a, append(people, fmt.Sprintf("%s (%s)", u.Handle, why))
		}
	}
	if unlisted == nil {
		return nil
	}
	if len(people) > 10 {
		people = append(people[:10], fmt.Sprintf("and %d more", len(people)-10))
	}
	return bus.E(bus.Invalid, "%s could sign in under a new name: their accounts are of issuer %s, client %s", strings.Join(people, ", "), unlisted.Issuer, unlisted.Client).
		WithHint("list that issuer and client under previous, with same_provider true if people keep their subjects, and else false")
}

// mayRegister refuses a newcomer who seems to be a restricted user of an earlier provider: by their name, or by their
// subject unless an admin has said that the providers differ. A namesake gets in by an invite.
func mayRegister(s State, sso bus.SSOSettings, t Token) error {
	for _, u := range accountHolders(s) {
		if u.Account.Of(sso) {
			continue
		}
		_, differs := sso.PreviousOf(*u.Account)
		if u.Handle != bus.HandleFrom(t.Name) && (differs || u.Account.Subject != t.Subject) {
			continue
		}
		if why := restriction(s, sso, u); why != "" {
			return bus.E(bus.Forbidden, "your account seems to be that of %s at an earlier provider, who is %s", u.Handle, why).
				WithHint("ask an admin; if you are somebody else, they invite you: unibusctl invite create")
		}
	}
	return nil
}

// leftAllGroups decides whether a token without the claim means that its user is in no group. Dex, Keycloak and
// Entra ID omit an empty claim. But a misconfigured provider omits it for everybody, so only the first few people
// lose their rooms in this way, until the provider names somebody's groups again.
func leftAllGroups(s State, sso bus.SSOSettings, user bus.UserKey) bool {
	users := slices.DeleteFunc(accountHolders(s), func(u bus.User) bool { return !u.Account.Of(sso) })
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
	return lacking < maxWithoutClaim(active)
}

// maxWithoutClaim is how many of so many people may lose their rooms in a row: a tenth or three, but at most half.
func maxWithoutClaim(people int) int {
	return max(1, min(max(3, people/10), people/2))
}
