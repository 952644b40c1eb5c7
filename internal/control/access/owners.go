package access

import (
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// This file decides who owns an application account, and who may view it. Roles don't count here: an admin needs no
// ownership, and an auditor no grant.

// Owns reports whether the user with key k is active, and an owner of account.
func Owns(s State, k bus.UserKey, account bus.AppAccount) bool {
	u, _, _ := s.User(k)
	return u.ActiveAt(s.Now) && u.Owns(account, s.Now)
}

// Views reports whether the user with key k is active, and has full or read-only access to account. Every owner does.
func Views(s State, k bus.UserKey, account bus.AppAccount) bool {
	u, _, _ := s.User(k)
	grant, isGranted := u.GrantFor(account, s.Now)
	return u.ActiveAt(s.Now) && isGranted && grant.MayInspectStreams()
}

// NotOwnerError returns the error for a change that only an admin or an owner of account may make.
func NotOwnerError(account bus.AppAccount) error {
	if account == "" {
		return bus.E(bus.Forbidden, "only an admin may do this")
	}
	return bus.E(bus.Forbidden, "only an admin or an owner of account %s may do this", account)
}

// OwnedAccounts returns the accounts for which Owns is true, sorted.
func OwnedAccounts(s State, k bus.UserKey) []bus.AppAccount { return accountsWhere(s, k, Owns) }

// ViewedAccounts returns the accounts for which Views is true, sorted.
func ViewedAccounts(s State, k bus.UserKey) []bus.AppAccount { return accountsWhere(s, k, Views) }

func accountsWhere(s State, k bus.UserKey, isSelected func(State, bus.UserKey, bus.AppAccount) bool) (accounts []bus.AppAccount) {
	u, _, _ := s.User(k)
	for _, grant := range u.ValidGrants(s.Now) {
		if isSelected(s, k, grant.Account) {
			accounts = append(accounts, grant.Account)
		}
	}
	return accounts
}

// OwnerSince returns when the user with key k became an owner of account. isOwner is the result of Owns.
func OwnerSince(s State, k bus.UserKey, account bus.AppAccount) (since time.Time, isOwner bool) {
	u, _, _ := s.User(k)
	if !u.ActiveAt(s.Now) {
		return time.Time{}, false
	}
	return u.OwnerSince(account, s.Now)
}

// UsesOwners reports whether the cluster has anything that an older unibusctl would misread as its own to prune: an owner,
// a group that gives ownership, a home user or a delegated grant. Revoked users don't count.
func UsesOwners(s State) bool {
	sso, _ := SSO(s)
	for _, group := range sso.Groups {
		if slices.ContainsFunc(group.Accounts, func(a bus.AccountAccess) bool { return a.Owner }) {
			return true
		}
	}

	for u := range CurrentUsersWith(s, InvolvesOwners) {
		isOwnersBusiness := func(g record.AccountGrant) bool {
			_, isValid := u.GrantFor(g.Account, s.Now)
			return u.HasOwnerGrant(g.Account, s.Now) || (g.Delegated && isValid)
		}
		if u.Status != bus.Revoked && (u.Home != "" || slices.ContainsFunc(u.AccountGrants(), isOwnersBusiness)) {
			return true
		}
	}
	return false
}
