package consequence

import (
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/impact"
)

// Edit simulates a change to a user's access, without making it on the cluster. It must not modify the entries of a
// list.
type Edit func(a *bus.UserAccess)

// Predict returns what a change would do to a user at now.
func Predict(before bus.UserAccess, edit Edit, now time.Time) bus.Consequences {
	after := before
	edit(&after)
	return impact.ConsequencesOf(before, after, now)
}

// Revoke is the Edit of user revoke.
func Revoke(a *bus.UserAccess) { a.User.Status = bus.Revoked }

// Suspend is the Edit of user suspend.
func Suspend(a *bus.UserAccess) { a.User.Status = bus.Suspended }

// Rotate returns the Edit that gives the user a new key, which also undoes a revoke.
func Rotate(to bus.UserKey) Edit {
	return func(a *bus.UserAccess) {
		a.User.SignPub = to
		if a.User.Status == bus.Revoked {
			a.User.Status = bus.Active
		}
	}
}

// Patch returns the Edit that simulates the command "user set". It applies only the parts of p that can end access or
// credentials.
func Patch(p bus.UserPatch) Edit {
	return func(a *bus.UserAccess) {
		if p.Role != nil {
			a.User.Role = *p.Role
		}
		if p.Machine != nil {
			a.User.Machine = *p.Machine
		}
		if p.DisableKey {
			a.User.KeyDisabled = true
		}

		switch {
		case !p.Expires: // Expires says whether the patch sets an expiry
		case a.User.Account == nil: // the user has no single sign-on identity
			a.User.ExpiresAt = p.ExpiresAt
		default:
			// A single sign-on user's expiry is stored with their identity (Account). Copy that first, because the
			// caller shares the pointer.
			a.User.Account = new(*a.User.Account)
			a.User.Account.Until = p.ExpiresAt
		}
	}
}

// RevokeAccount returns the Edit of account revoke.
func RevokeAccount(account bus.AppAccount) Edit {
	return func(a *bus.UserAccess) {
		a.Grants = slices.DeleteFunc(slices.Clone(a.Grants), func(g bus.GrantInfo) bool { return g.Account == account })
	}
}

// DropOwnership returns the Edit that makes an owner of account an ordinary user of it.
func DropOwnership(account bus.AppAccount) Edit {
	return func(a *bus.UserAccess) {
		a.Grants = slices.Clone(a.Grants)
		for i := range a.Grants {
			if a.Grants[i].Account == account {
				a.Grants[i].Owner = false
			}
		}
	}
}

// FollowGroups returns the Edit that simulates "account grant --follow-groups", as far as it can end access: a single
// sign-on user loses their grant for account, unless one of their groups gives them the account.
func FollowGroups(account bus.AppAccount) Edit {
	return func(a *bus.UserAccess) {
		a.Grants = slices.DeleteFunc(slices.Clone(a.Grants), func(g bus.GrantInfo) bool {
			isGivenByGroup := g.GrantedBy == bus.SSOActor || g.OverrulesGroup // OverrulesGroup: an individual grant for an account that a group also gives
			return g.Account == account && a.User.Kind().UsesSSO() && !isGivenByGroup
		})
	}
}
