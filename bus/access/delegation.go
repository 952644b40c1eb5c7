package access

import (
	"time"

	"unibus.internal/bus"
)

// This file has the rule of delegation: nobody grants more, or for longer, than they hold.

// Delegation describes access that one user wants to grant to another, for checking by MayDelegate.
type Delegation struct {
	Room  bus.RoomID // empty: access to the bus itself
	Until *time.Time // nil: permanently

	// To is the recipient's record after the change. The recipient's own expiry also ends the grant. It is zero for a
	// hook, and if the recipient is not known yet.
	To bus.User

	// Control marks a grant with which the grantor could regain access after losing their own right: the owner or admin
	// role, grant_to, and anything that detaches a user from the identity provider.
	Control bool
}

// MayDelegate returns a bus.Forbidden error if by may not grant d. Nobody may grant more, or for longer, than they have
// themselves. by is a user's nkey; any other name denotes an operator or a service, which have no limit. The caller must check
// that by is active.
//
// A fixed expiry of the grantor, or of their temporary role, limits every grant. Access that the identity provider renews has
// no known expiry. It limits only grants with d.Control set, to the end of the current sign-in; otherwise no single sign-on
// user could add a permanent member.
func MayDelegate(s State, by string, d Delegation) error {
	k, err := bus.ParseUserKey(by)
	if err != nil {
		return nil // an operator or a service
	}
	u, _, _ := s.User(k)
	own, _, _ := s.Membership(d.Room, k)
	asOwner := u.Role != bus.Admin
	renewed := u.Kind().UsesSSO() && d.Control && expiresAfter(d.Until, u.ExpiresAt)
	switch {
	case asOwner && d.Room == "":
		return bus.E(bus.Forbidden, "only an admin may do this")
	case asOwner && (own.Status != bus.Present || own.Role != bus.Owner):
		return bus.E(bus.Forbidden, "only an owner of the room or an admin may do this")
	case asOwner && own.PermanentRole() != bus.Owner && expiresAfter(d.Until, own.ExpiresAt):
		return grantTooLongError(d, own.ExpiresAt, "you are owner of room %s until %s, and cannot grant access beyond that",
			d.Room, formatRFC3339(own.ExpiresAt))
	case expiresAfter(earlierExpiry(d.Until, FixedExpiry(d.To)), FixedExpiry(u)):
		return grantTooLongError(d, FixedExpiry(u), "your own access ends at %s, and you cannot grant access beyond that",
			formatRFC3339(FixedExpiry(u)))
	case renewed && asOwner && own.PermanentRole() == bus.Owner && own.AddedBy == bus.SSOActor:
		return grantTooLongError(d, u.ExpiresAt,
			"you own room %s through a single sign-on group, and this would outlast the group", d.Room)
	case renewed && d.Room == "" && !d.To.Kind().UsesSSO():
		return grantTooLongError(d, u.ExpiresAt,
			"your own access ends at %s unless you sign in again, and this would outlast it", formatRFC3339(u.ExpiresAt))
	}
	return nil
}

func grantTooLongError(d Delegation, end *time.Time, format string, args ...any) error {
	e := bus.E(bus.Forbidden, format, args...)
	if d.Room == "" || (d.To.Key == (bus.UserKey{}) && d.Control) {
		return e.WithHint("ask an admin whose own access doesn't expire to make this change")
	}
	return e.WithHint("grant access that ends by %s (--expires of room add or hook create); or ask a permanent owner or admin",
		formatRFC3339(end))
}

// FixedExpiry returns the expiry that an admin has set for u, or nil if there is none. For a single sign-on user it differs
// from u.ExpiresAt, which every sign-in extends.
func FixedExpiry(u bus.User) *time.Time { return u.FixedExpiry() }

// UserDelegation returns the access that the caller by grants by changing a user record from oldUser to newUser. ok is false
// if the change grants nothing. oldUser is zero for a new user, and also for a new key, which somebody else may hold.
func UserDelegation(oldUser, newUser bus.User, by bus.UserKey) (d Delegation, ok bool) {
	if newUser.Status == bus.Revoked {
		return d, false
	}
	resumed := newUser.Status == bus.Active && oldUser.Status != bus.Active
	promoted := !oldUser.Role.Includes(newUser.Role)
	leavesSSO := !newUser.Kind().UsesSSO() && oldUser.Kind().UsesSSO()
	extended := expiresAfter(FixedExpiry(newUser), FixedExpiry(oldUser))
	ok = oldUser.Key != newUser.Key || resumed || promoted || leavesSSO || extended
	return Delegation{To: newUser, Until: FixedExpiry(newUser), Control: newUser.Role == bus.Admin || newUser.Key == by}, ok
}

// MemberDelegation returns the access that applying g grants to user to in room id. existing is the user's current membership.
// ok is false if g grants nothing new: the user already has the role for at least as long, and on no weaker terms.
func MemberDelegation(existing bus.Membership, id bus.RoomID, to bus.User, g bus.MemberGrant) (d Delegation, ok bool) {
	present := existing.Status == bus.Present
	makesPermanent := present && existing.AddedBy == bus.SSOActor && g.ExpiresAt == nil // no SSO group can remove the role afterwards
	hasRoleLongEnough := existing.Through == "" && existing.Role.Rank() >= g.Role.Rank() && !expiresAfter(g.ExpiresAt, existing.ExpiresAt)
	hasRole := existing.PermanentRole().Rank() >= g.Role.Rank() || hasRoleLongEnough
	if (g.AllTopics || g.Topics != nil) && !existing.Topics.Includes(g.Topics) {
		hasRole = false
	}
	d = Delegation{Room: id, To: to, Until: g.ExpiresAt, Control: makesPermanent || g.Role == bus.Owner}
	return d, makesPermanent || !present || !hasRole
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
