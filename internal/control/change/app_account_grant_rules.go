package change

import (
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/ssorule"
	"unibus.internal/internal/control/transition"
)

// This file decides what a command does to a user's grants for application accounts, and whether the caller may do
// that. The functions are pure: app_account_grants.go stores the result.

// maxGrantsInSequence limits the consecutive grants for one account, each of which takes over when the previous one
// expires. Each takes space in the user's record.
const maxGrantsInSequence = 4

// grantAccount returns user with the requested change to their grant for an application account. grantor is the admin
// or owner who makes the change. It returns an error if the change is invalid, gives access that it doesn't name, or gives more
// access than grantor may give.
func grantAccount(state access.State, grantor string, user record.User, account bus.AppAccount, request bus.GrantChange) (record.User, error) {
	if owner, isOwner := actingOwner(state, grantor); isOwner {
		return grantAsOwner(state, owner, user, account, request)
	}

	updated, err := applyGrantRequest(state, grantor, user, account, request)
	if err != nil {
		return user, err
	}
	if err := checkOwnershipAsRequested(state, updated, account, request); err != nil {
		return user, err
	}
	return transition.SetDelegated(updated, account, request.Delegate), nil
}

// checkOwnershipAsRequested returns an error if an admin's request, whose result is updated, leaves the user an owner of
// account although it asks for something that contradicts that.
func checkOwnershipAsRequested(state access.State, updated record.User, account bus.AppAccount, request bus.GrantChange) error {
	switch {
	case request.Delegate && updated.HasOwnerGrant(account, state.Now):
		return bus.E(bus.Conflict, "can't delegate the grant of %s, because only admins control an owner's access", updated.Handle)
	// Full access is no restriction of what a group gives, so nothing would be stored.
	case request.Rights != nil && !request.Rights.Owner && updated.Owns(account, state.Now):
		return bus.E(bus.Conflict, "%s would remain an owner of account %s, because a single sign-on group makes them one",
			updated.Handle, account).
			WithHint("remove them from the group, or give them a grant of their own: unibusctl account grant %s %s --full --expires never",
				account, updated.Handle)
	}
	return nil
}

// applyGrantRequest does the part of grantAccount that is the same for admins and owners.
func applyGrantRequest(
	state access.State, grantor string, user record.User, account bus.AppAccount, request bus.GrantChange,
) (record.User, error) {
	if err := checkUserMutable(user); err != nil {
		return user, err
	}
	if request.FollowGroups {
		return returnToGroups(state, grantor, user, account)
	}

	// Apply the request to a copy of the user.
	request.ExpiresAt = truncateTime(request.ExpiresAt)
	updated, err := transition.New(grantor, state.Now).GrantNamed(user, account, request)
	if err != nil {
		return user, err
	}

	if request.Default {
		if err := checkHasNoRooms(state, user); err != nil {
			return user, err
		}
		updated.DefaultAccount = account
	}

	// Nobody may grant more access, or for longer, than they have themselves.
	if widening := transition.CompareGrants(user, updated, account, state.Now); widening.Widens {
		if err := access.MayDelegate(state, grantor, accountDelegation(updated, account, widening.Until)); err != nil {
			return user, err
		}
	}

	// Grants is a pointer, which stays the same if no grant has changed. There is then nothing more to check.
	if updated.Grants == user.Grants {
		return updated, nil
	}

	// Otherwise, check the size limits. A temporary grant is followed by the grant that takes over when it expires, so
	// setting an expiry can lengthen that chain (Sequence). Count its entries, except those that are kept only as a
	// record, and neither give nor withhold access (IsOnlyHistory).
	firstGrant, _ := updated.OwnGrant(account, state.Now)
	if request.Expires && len(slices.DeleteFunc(transition.Sequence(firstGrant), transition.IsOnlyHistory)) > maxGrantsInSequence {
		return user, bus.E(bus.Conflict,
			"%s would have more than %d consecutive grants for account %s, each taking over when the previous one expires",
			user.Handle, maxGrantsInSequence, account).
			WithHint("choose an expiry that is no earlier than the current one")
	}
	return updated, checkGrantsFit(updated)
}

// GrantFlags returns the flags of "unibusctl account grant" that name g's permissions, connection limit and expiry, for
// use in a hint.
func GrantFlags(g record.AccountGrant) []string { return transition.GrantFlags(g) }

// suggestedGrantFlags returns the flags of "unibusctl account grant" for a hint, if user needs an application account
// and has no access to it.
func suggestedGrantFlags(state access.State, user record.User, account bus.AppAccount) []string {
	return transition.New("" /* author */, state.Now).SuggestedFlags(user, account)
}

// checkGrantableAccounts returns an error if a single sign-on group or an invite can't grant these application
// accounts, because the access to one of them sets a custom inbox prefix.
func checkGrantableAccounts(accounts []bus.AccountAccess) error {
	for _, account := range accounts {
		if account.Inbox != "" && account.Inbox != bus.PrivateInbox {
			return bus.E(bus.Invalid, "the private inbox of a group or an invite must be %s", bus.PrivateInbox)
		}
	}
	return nil
}

// returnToGroups returns user with only the access to account that their single sign-on groups give, dropping any
// direct grant, limits or revocation. grantor is who makes the change. If the change may widen the user's
// access, it returns an error unless grantor is allowed to give access for that long.
func returnToGroups(state access.State, grantor string, user record.User, account bus.AppAccount) (record.User, error) {
	if !user.Kind().UsesSSO() {
		return user, bus.E(bus.Conflict, "%s does not use single sign-on, and so has no groups", user.Handle).
			WithHint("unibusctl account revoke %s %s ends their access", account, user.Handle)
	}

	updated := transition.New(grantor, state.Now).ReturnToGroups(user, account)
	widening := transition.CompareGrants(user, updated, account, state.Now)

	// Lifting a revocation or limit counts as a permanent widening, even if no group gives the account today.
	if transition.HoldsGroupsBack(user, account, state.Now) {
		widening = transition.GrantWidening{Widens: true}
	}

	if !widening.Widens {
		return updated, nil
	}
	return updated, access.MayDelegate(state, grantor, accountDelegation(user, account, widening.Until))
}

// revokeAccount returns user without access to an application account, even if their single sign-on groups give it.
// revoker is recorded as the author of the change.
func revokeAccount(state access.State, revoker string, user record.User, account bus.AppAccount) (record.User, error) {
	owner, isByOwner := actingOwner(state, revoker)
	if isByOwner {
		if err := checkOwnerMayChangeGrant(state, owner, user, account); err != nil {
			return user, err
		}
	}

	// Check that the user may be changed, except for a revoked user whose key hasn't been replaced (RotatedTo). Such a
	// user can still lose an account, because a new key would inherit their grants.
	if user.Status != bus.Revoked || user.RotatedTo != nil {
		if err := checkUserMutable(user); err != nil {
			return user, err
		}
	}
	if !slices.ContainsFunc(user.AccountGrants(), func(g record.AccountGrant) bool { return g.Account == account }) {
		return user, bus.E(bus.NotFound, "%s has no grant for account %s", user.Handle, account).WithHint("unibusctl user show %s", user.Handle)
	}

	revoked := transition.New(revoker, state.Now).RevokeGrant(user, account)
	return transition.SetDelegated(revoked, account, isByOwner && isControlledByOwners(user, account, state.Now)), nil
}

// syncGroupGrants returns user with the application account grants that their single sign-on groups currently give.
// actor is recorded as the author of the change.
func syncGroupGrants(state access.State, user record.User, actor string) record.User {
	transitions := transition.New(actor, state.Now)

	// user.Account is the user's identity at the single sign-on provider, not an application account. A user who has
	// been unlinked from it keeps their last groups' grants as direct grants, just as they keep their rooms.
	if user.Account == nil {
		return transitions.AdoptGroupGrants(user)
	}

	sso, _ := access.SSO(state)
	if !user.Account.BelongsTo(sso.SSOSettings) { // the user's identity is from another provider
		return user
	}
	return transitions.SetGroupGrants(user, ssorule.AccountsOf(sso.SSOSettings, user.Account.Groups))
}

// checkGrantsFit returns an error if one of user's application account grants is invalid, or if together they are too
// large for the user's record. Grants from single sign-on groups don't count, because they have a limit of their own.
//
// The size check, bus.ValidateAccountAccess, takes one set of permissions for each account. But a stored grant also
// contains the follow-up grants that take over after it expires. So each grant is flattened into a stand-in of about
// the same size, which is only measured, and never stored or used for access.
func checkGrantsFit(user record.User) error {
	const maxPlaceholderLength = 128 // of the dummy pattern that represents a preset
	var sizeProxies []bus.AccountAccess

	for _, grant := range user.AccountGrants() {
		if grant.IsByGroup() {
			continue
		}

		// A change can leave a grant invalid, if the permissions that it specified contradict those that it kept.
		if err := grant.Validate(); err != nil {
			return bus.E(bus.Conflict, "%s cannot have this grant: %w", user.Handle, err).
				WithHint("add --full, and specify the complete set of permissions again")
		}

		// Build the stand-in. Start with the grant's own permissions, and pad its deny list, as any list would do, with
		// the contents of the follow-ups.
		sizeProxy := grant.AccountAccess
		for _, followUp := range transition.Sequence(grant)[1:] {
			if err := followUp.Validate(); err != nil {
				return bus.E(bus.Conflict, "%s cannot have this grant after its expiry: %w", user.Handle, err)
			}

			// A preset's name isn't a valid pattern, so pad with as many x's instead.
			for _, p := range followUp.Presets {
				sizeProxy.Subscribe.Deny = append(slices.Clip(sizeProxy.Subscribe.Deny),
					strings.Repeat("x", min(len(p), maxPlaceholderLength)))
			}
			sizeProxy.Subscribe.Deny = slices.Concat(sizeProxy.Subscribe.Deny,
				followUp.Publish.Allow, followUp.Publish.Deny, followUp.Subscribe.Allow, followUp.Subscribe.Deny)
		}
		if len(sizeProxy.Subscribe.Deny) > 0 { // the stand-in must be valid, and only this mode may have patterns
			sizeProxy.Mode = bus.AccountPatterns
		}
		sizeProxies = append(sizeProxies, sizeProxy)
	}

	if err := bus.ValidateAccountAccess(sizeProxies); err != nil {
		return bus.E(bus.Conflict, "%s cannot have this grant: %w (grants that are no longer active also count)", user.Handle, err)
	}
	return nil
}

// checkHasNoRooms returns an error if user is in a room, and so cannot have a default account. Applications that use
// rooms log in with only an nkey, and would land in the default account instead.
func checkHasNoRooms(state access.State, user record.User) error {
	userAccess, err := state.Access(user.Key)
	if err != nil || userAccess == nil || len(userAccess.Rooms) == 0 {
		return err
	}
	return bus.E(bus.Conflict, "%s is in room %s, and a user cannot have both rooms and a default account",
		user.Handle, userAccess.Rooms[0].Room).
		WithHint("give the application a user of its own, or use a login token: unibusctl token create --help")
}

// hasLostLogin reports whether changing a user's record from oldUser to newUser may require closing one of their
// connections: a grant was removed or changed, their key was disabled, or a login token or workload login stopped
// working.
func hasLostLogin(oldUser, newUser record.User, now time.Time) bool {
	for _, old := range oldUser.ValidGrants(now) {
		if g, ok := newUser.GrantFor(old.Account, now); !ok || !g.Equal(old.AccountRights) {
			return true
		}
	}

	hasLostKey := newUser.KeyDisabled && !oldUser.KeyDisabled
	return hasLostKey || countValidTokens(newUser, now) < countValidTokens(oldUser, now) || hasLostWorkloadLogin(oldUser, newUser, now)
}

// truncateTime returns a copy of t as records store it: in UTC, truncated to milliseconds. It returns nil for nil.
func truncateTime(t *time.Time) *time.Time {
	if t == nil {
		return nil
	}
	return new(t.UTC().Truncate(time.Millisecond))
}
