package access

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// This file implements the delegation rule: nobody can grant more access than they have, or for longer than they have
// it.

// Delegation describes access that one user wants to grant to another, for checking by MayDelegate.
type Delegation struct {
	Room  bus.RoomID // empty: access to the bus itself
	Until *time.Time // nil: permanently

	// Account is set if the access is limited to this application account, so that its owners may grant it.
	Account bus.AppAccount

	// To is the recipient's record after the change. The grant also stops working when the recipient's own access
	// expires. To is zero for a webhook, and if the recipient isn't known yet.
	To record.User

	// Control marks a grant with which the grantor could regain access after losing their own: the owner or admin role,
	// grant_to, and anything that detaches a user from the identity provider.
	Control bool
}

// MayDelegate returns a bus.Forbidden error if actor, the grantor, may not give somebody the access described by d.
// Nobody may grant more access than they have themselves, or for longer. actor is a user's nkey, or else the name of an
// operator or a service, which have no limit. The caller must check that actor is active.
//
// A grantor can have three expiries:
//
//   - The end of their temporary role in the room or account. It limits every grant, unless they are an admin.
//   - An expiry that an admin has set for them (FixedExpiry). It limits every grant.
//   - For a single sign-on user, the end of the current sign-in (User.ExpiresAt), which each new sign-in extends. If
//     this limited every grant, such a user could never add a permanent member. So it limits only grants with which the
//     grantor could regain lost access (d.Control), such as the owner role.
func MayDelegate(s State, actor string, d Delegation) error {
	grantorKey, err := bus.ParseUserKey(actor)
	if err != nil {
		return nil // an operator or a service
	}

	grantor, _, _ := s.User(grantorKey)
	if d.Account != "" && grantor.Role != bus.Admin {
		return mayDelegateAsOwner(s, grantor, d)
	}

	grantorMembership, _, _ := s.Membership(d.Room, grantorKey)
	notAdmin := grantor.Role != bus.Admin

	controlOutlastsSignIn := grantor.Kind().UsesSSO() && d.Control && expiresAfter(d.Until, grantor.ExpiresAt)

	switch {
	// First, does the grantor have the necessary role?
	case notAdmin && d.Room == "": // no room means access to the bus itself
		return bus.E(bus.Forbidden, "only an admin may do this")
	case notAdmin && (grantorMembership.Status != bus.Present || grantorMembership.Role != bus.Owner):
		return bus.E(bus.Forbidden, "only an owner of the room or an admin may do this")
	// Second, does the grant last too long? A temporary owner can't grant access beyond the end of that role.
	case notAdmin && grantorMembership.PermanentRole() != bus.Owner &&
		expiresAfter(d.Until, grantorMembership.ExpiresAt):
		return grantTooLongError(d, grantorMembership.ExpiresAt, "you are owner of room %s until %s, and cannot grant access beyond that",
			d.Room, formatRFC3339(grantorMembership.ExpiresAt))
	// The grant ends at d.Until or when the recipient (d.To) expires, whichever is first. That must not be after the
	// expiry that an admin has set for the grantor.
	case expiresAfter(earlierExpiry(d.Until, FixedExpiry(d.To)), FixedExpiry(grantor)):
		return outlastsGrantorError(d, grantor)
	// Somebody who owns the room only through a single sign-on group can't hand out control of it that would survive
	// their leaving the group.
	case controlOutlastsSignIn && notAdmin && grantorMembership.PermanentRole() == bus.Owner && grantorMembership.AddedBy == bus.SSOActor:
		return grantTooLongError(d, grantor.ExpiresAt,
			"you own room %s through a single sign-on group, and this would outlast the group", d.Room)
	// Likewise, a single sign-on admin can't hand out lasting control of the bus to a user whom the identity provider
	// can't remove.
	case controlOutlastsSignIn && d.Room == "" && d.Account == "" && !d.To.Kind().UsesSSO():
		return grantTooLongError(d, grantor.ExpiresAt,
			"your own access ends at %s unless you sign in again, and this would outlast it", formatRFC3339(grantor.ExpiresAt))
	}
	return nil
}

// mayDelegateAsOwner is MayDelegate for a grantor who isn't an admin, and access to the application account d.Account.
func mayDelegateAsOwner(s State, grantor record.User, d Delegation) error {
	if !Owns(s, grantor.Key, d.Account) {
		return NotOwnerError(d.Account)
	}

	const hint = "give access that ends by %s (--expires), or ask a permanent owner or an admin"
	accessEnd := earlierExpiry(d.Until, FixedExpiry(d.To))

	switch ownerUntil := grantor.OwnerUntil(d.Account, s.Now); {
	case expiresAfter(d.Until, ownerUntil):
		return bus.E(bus.Forbidden, "you are an owner of account %s until %s, and cannot grant access beyond that",
			d.Account, formatRFC3339(ownerUntil)).WithHint(hint, formatRFC3339(ownerUntil))
	case expiresAfter(accessEnd, FixedExpiry(grantor)):
		return outlastsGrantorError(d, grantor).WithHint(hint, formatRFC3339(FixedExpiry(grantor)))
	case d.Control && grantor.OwnsThroughGroup(d.Account, s.Now) && expiresAfter(d.Until, grantor.ExpiresAt):
		return bus.E(bus.Forbidden, "you own account %s through a single sign-on group, so the access of an invited user must end "+
			"with your session, at %s", d.Account, formatRFC3339(grantor.ExpiresAt)).
			WithHint("have them join with single sign-on and then grant them the account, or ask an admin")
	}
	return nil
}

// LatestInvitedAccess returns the time by which a home user's access to account must end if actor invites them, or nil
// if it needn't. MayDelegate accepts that time.
func LatestInvitedAccess(s State, actor string, account bus.AppAccount) *time.Time {
	inviterKey, err := bus.ParseUserKey(actor)
	if err != nil {
		return nil // an operator
	}

	inviter, _, _ := s.User(inviterKey)
	latest := FixedExpiry(inviter)
	if inviter.Role == bus.Admin {
		return latest
	}
	if inviter.OwnsThroughGroup(account, s.Now) {
		latest = earlierExpiry(latest, inviter.ExpiresAt)
	}
	return earlierExpiry(latest, inviter.OwnerUntil(account, s.Now))
}

func outlastsGrantorError(d Delegation, grantor record.User) *bus.Error {
	return grantTooLongError(d, FixedExpiry(grantor), "your own access ends at %s, and you cannot grant access beyond that",
		formatRFC3339(FixedExpiry(grantor)))
}

// grantTooLongError returns the error for a grant d that would outlast its grantor's access, which expires at
// latestExpiry.
func grantTooLongError(d Delegation, latestExpiry *time.Time, format string, args ...any) *bus.Error {
	e := bus.E(bus.Forbidden, format, args...)

	// Only an admin can help with access to the bus itself, or with a grant of control that has no known recipient.
	if d.Room == "" || (d.To.Key == (bus.UserKey{}) && d.Control) {
		return e.WithHint("ask an admin whose own access doesn't expire to make this change")
	}
	return e.WithHint("grant access that ends by %s (--expires of room add or hook create); or ask a permanent owner or admin",
		formatRFC3339(latestExpiry))
}

// FixedExpiry returns the expiry that an admin has set for u, or nil if there is none. For a single sign-on user it differs
// from u.ExpiresAt, which every sign-in extends.
func FixedExpiry(u record.User) *time.Time { return u.FixedExpiry() }

// UserDelegation returns the access that caller grants by changing a user record from oldUser to newUser, for checking
// with MayDelegate. ok is false if the change grants nothing. oldUser is zero for a new user, and also for a new key,
// because somebody else may hold that key. d.Control is set if the caller could use the change to regain lost access:
// if it makes an admin, or changes the caller's own record.
func UserDelegation(oldUser, newUser record.User, caller bus.UserKey) (d Delegation, ok bool) {
	if newUser.Status == bus.Revoked {
		return d, false
	}

	resumed := newUser.Status == bus.Active && oldUser.Status != bus.Active
	promoted := !oldUser.Role.Includes(newUser.Role)
	leavesSSO := !newUser.Kind().UsesSSO() && oldUser.Kind().UsesSSO()
	extended := expiresAfter(FixedExpiry(newUser), FixedExpiry(oldUser))
	ok = oldUser.Key != newUser.Key || resumed || promoted || leavesSSO || extended

	return Delegation{To: newUser, Until: FixedExpiry(newUser), Control: newUser.Role == bus.Admin || newUser.Key == caller}, ok
}

// MemberDelegation describes what recipient would gain if grant were applied to their existing membership of room id.
// The caller passes d to MayDelegate, to check that the grantor may give that much. addsAccess is false if they would
// gain nothing, because they already have the role for at least as long, and on terms that are no weaker.
func MemberDelegation(existing record.Membership, id bus.RoomID, recipient record.User, grant bus.MemberGrant) (d Delegation, addsAccess bool) {
	isMember := existing.Status == bus.Present

	// A member who has their role through a single sign-on group loses it when they leave the group. A direct grant
	// without an expiry removes that link, so it adds access even if the role is the same.
	detachesFromGroup := isMember && existing.AddedBy == bus.SSOActor && grant.ExpiresAt == nil

	// The existing membership covers the grant if it passes two tests. First, its role must be high enough: either the
	// permanent role, or a temporary role that lasts as long as the grant and doesn't depend on membership of another
	// room (Through).
	hasRoleLongEnough := existing.Through == "" && existing.Role.Rank() >= grant.Role.Rank() &&
		!expiresAfter(grant.ExpiresAt, existing.ExpiresAt)
	alreadyCovered := existing.PermanentRole().Rank() >= grant.Role.Rank() || hasRoleLongEnough

	// Second, it must include any topics that the grant specifies.
	if (grant.AllTopics || grant.Topics != nil) && !existing.Topics.Includes(grant.Topics) {
		alreadyCovered = false
	}

	// Control marks a grant that could serve as a back door once the grantor has lost their own access. That is true of
	// the owner role, and of a membership that the identity provider can no longer take away.
	d = Delegation{Room: id, To: recipient, Until: grant.ExpiresAt, Control: detachesFromGroup || grant.Role == bus.Owner}

	return d, detachesFromGroup || !isMember || !alreadyCovered
}

// expiresAfter reports whether the expiry a is after the expiry b. nil means never.
func expiresAfter(a, b *time.Time) bool { return b != nil && (a == nil || a.After(*b)) }

// earlierExpiry returns the earlier of two expiry times. nil means never.
func earlierExpiry(a, b *time.Time) *time.Time {
	if expiresAfter(a, b) {
		return b
	}
	return a
}

func formatRFC3339(t *time.Time) string { return t.UTC().Format(time.RFC3339) }
