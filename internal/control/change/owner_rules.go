package change

import (
	"encoding/json"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/transition"
)

// This file decides what the owners of an application account may do to grants, login tokens and workload logins.
// Ownership is part of a user's record, so the compare-and-set of each write also covers the owner's own standing.

// Grants need no consent, but share the space in a user's record. These limits leave half of it to admins. They don't apply
// to home users, who have only one account.
const (
	maxOwnerGrantBytes = 1 << 10
	maxDelegatedBytes  = 6 << 10
	maxDelegatedGrants = bus.MaxAccountsPerUser / 2
)

// actingOwner returns the record of actor, if they are a user but not an admin. Such a user can change another's access only
// as the owner of an account, which the caller has yet to check.
func actingOwner(state access.State, actor string) (owner record.User, isOwner bool) {
	k, err := bus.ParseUserKey(actor)
	if err != nil {
		return record.User{}, false // an operator or a service
	}
	owner, _, _ = state.User(k)
	owner.Key = k // even without a record
	return owner, owner.Role != bus.Admin
}

// accountDelegation describes giving user access to account until the given time. An invited person's access counts as
// control, because the inviter may have redeemed the invite themselves.
func accountDelegation(user record.User, account bus.AppAccount, until *time.Time) access.Delegation {
	return access.Delegation{Account: account, To: user, Until: until, Control: user.Kind().HasHome() && !user.Kind().IsMachine()}
}

// checkOwnerKnows returns an error unless owner owns account, and may learn that user exists.
func checkOwnerKnows(state access.State, owner, user record.User, account bus.AppAccount) error {
	if !access.Owns(state, owner.Key, account) {
		return access.NotOwnerError(account)
	}
	if !access.IsKnownToOwner(state, owner.Key, user) {
		return state.UserNotFoundError(user.Key)
	}
	return nil
}

// checkOwnerMayChangeGrant returns an error unless owner may change or revoke user's grant for account.
func checkOwnerMayChangeGrant(state access.State, owner, user record.User, account bus.AppAccount) error {
	if err := checkOwnerKnows(state, owner, user, account); err != nil {
		return err
	}

	isLeafToken := func(t record.LoginToken) bool {
		return t.Leaf && t.Account == account && user.TokenEnd(t, state.Now) == ""
	}
	switch {
	case user.HasOwnerGrant(account, state.Now):
		return bus.E(bus.Forbidden, "only an admin can change the access of %s, who is an owner of account %s", user.Handle, account)
	case slices.ContainsFunc(user.LoginTokens(), isLeafToken):
		return bus.E(bus.Forbidden, "only an admin can change the access of %s, which is a leaf node of account %s", user.Handle, account)
	}
	return nil
}

// isControlledByOwners reports whether the owners of account may widen user's grant: it is delegated, or doesn't exist yet.
func isControlledByOwners(user record.User, account bus.AppAccount, now time.Time) bool {
	_, hasGrant := user.OwnGrant(account, now)
	return !hasGrant || user.IsDelegated(account)
}

// grantAsOwner is grantAccount for a grantor who isn't an admin.
func grantAsOwner(state access.State, owner, user record.User, account bus.AppAccount, request bus.GrantChange) (record.User, error) {
	if err := checkOwnerMayChangeGrant(state, owner, user, account); err != nil {
		return user, err
	}
	if err := checkOwnersRequest(state, user, account, request); err != nil {
		return user, err
	}

	updated, err := applyGrantRequest(state, owner.Key.NKey(), user, account, request)
	isControlled := isControlledByOwners(user, account, state.Now)
	if _, hasAccess := user.GrantFor(account, state.Now); !isControlled && !hasAccess {
		return user, notDelegatedError(user, account) // err would suggest other ways to grant it
	}
	if err != nil {
		return user, err
	}
	if !isControlled && !transition.OnlyRestricts(user, updated, account, state.Now) {
		return user, notDelegatedError(user, account)
	}

	updated = transition.SetDelegated(updated, account, isControlled)
	return updated, checkOwnersShare(user, updated, account)
}

// checkOwnersRequest returns an error if only an admin can make request, or make it for user.
func checkOwnersRequest(state access.State, user record.User, account bus.AppAccount, request bus.GrantChange) error {
	switch {
	case request.Rights != nil && request.Rights.Owner:
		return bus.E(bus.Forbidden, "only an admin can appoint an owner")
	case request.Delegate:
		return bus.E(bus.Forbidden, "only an admin can delegate a grant")
	case request.Default:
		return bus.E(bus.Forbidden, "only an admin can change a user's default account")
	case !user.ActiveAt(state.Now):
		return bus.E(bus.Conflict, "%s is suspended, revoked or has expired", user.Handle).WithHint("ask an admin")
	case user.Kind().HasHome() && user.Home != account:
		return bus.E(bus.Conflict, "%s is confined to another account", user.Handle)
	}
	return nil
}

func notDelegatedError(user record.User, account bus.AppAccount) error {
	return bus.E(bus.Forbidden, "an admin controls the access of %s to account %s, so owners can only restrict or revoke it",
		user.Handle, account).
		WithHint("to hand it over to the owners, an admin runs: unibusctl account grant %s %s --delegate", account, user.Handle)
}

// checkOwnersShare returns an error if an owner's change from oldUser to newUser makes the grant for account take more of the
// record than owners may use.
func checkOwnersShare(oldUser, newUser record.User, account bus.AppAccount) error {
	size := directGrantSize(newUser, account)
	if newUser.Kind().HasHome() || size <= directGrantSize(oldUser, account) {
		return nil
	}
	if size > maxOwnerGrantBytes {
		return bus.E(bus.Conflict, "an owner can give %s at most %d KiB of permissions", newUser.Handle, maxOwnerGrantBytes>>10).
			WithHint("use fewer or shorter subject patterns, or ask an admin")
	}

	var count, total int
	for _, g := range newUser.AccountGrants() {
		if g.Delegated {
			count++
			total += directGrantSize(newUser, g.Account)
		}
	}
	if newUser.IsDelegated(account) && (count > maxDelegatedGrants || total > maxDelegatedBytes) {
		return bus.E(bus.Conflict, "the record of %s has no space for this grant", newUser.Handle).WithHint("ask an admin")
	}
	return nil
}

// directGrantSize returns the bytes that the permissions take in u's direct grant for account, and in the grants that follow it.
func directGrantSize(u record.User, account bus.AppAccount) (size int) {
	for _, first := range u.AccountGrants() {
		if first.Account != account || first.IsByGroup() {
			continue
		}
		for _, g := range transition.Sequence(first) {
			encoded, _ := json.Marshal(g.AccountAccess) // it has only strings and numbers
			size += len(encoded)
		}
	}
	return size
}

// checkOwnerMayAddLogin returns an error unless owner may give user a login token or a workload login for account. Those
// belong to the user as a whole, so it takes a machine user whom no other account shares.
func checkOwnerMayAddLogin(state access.State, owner, user record.User, account bus.AppAccount) error {
	if err := checkOwnerKnows(state, owner, user, account); err != nil {
		return err
	}

	switch {
	case user.Home != account:
		return bus.E(bus.Forbidden, "an owner can create logins only for the services of account %s, and %s isn't one", account, user.Handle).
			WithHint("create a service whose name starts with %s-, or ask an admin to hand this one over", account)
	case !user.Kind().IsMachine():
		return bus.E(bus.Forbidden, "can't create a login for %s, who is not a machine user: a person creates their own login tokens",
			user.Handle)
	}
	return nil
}

// checkMayMakeToken returns an error if creator is neither user nor an admin, and may not create this token as an owner.
func checkMayMakeToken(state access.State, creator string, user record.User, account bus.AppAccount, isLeaf bool) error {
	owner, isOwner := actingOwner(state, creator)
	if !isOwner || owner.Key == user.Key {
		return nil
	}
	if err := checkOwnerMayAddLogin(state, owner, user, account); err != nil {
		return err
	}
	if isLeaf {
		return bus.E(bus.Forbidden, "only an admin can make a machine a leaf node")
	}
	return nil
}

// checkMayEndToken returns an error if actor is neither the token's user nor an admin, and may not end it as an owner.
func checkMayEndToken(state access.State, actor string, user record.User, token record.LoginToken) error {
	switch owner, isOwner := actingOwner(state, actor); {
	case !isOwner || owner.Key == user.Key:
		return nil
	case !access.Owns(state, owner.Key, token.Account):
		return TokenNotFoundError(token.ID)
	case token.Leaf:
		return bus.E(bus.Forbidden, "only an admin can revoke or rotate the token of a leaf node")
	}
	return nil
}
