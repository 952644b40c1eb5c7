package access

import (
	"time"

	"unibus.internal/bus"
)

// This file has the rule of delegation: nobody grants more, or for longer, than they hold.

// Delegation is access that somebody wants to grant.
type Delegation struct {
	Room  bus.RoomID // empty: access to the bus itself
	Until *time.Time // nil: permanently

	// To is the user who gets it, as they will be. Their own expiry ends the grant too. It is
	// zero for a hook, and for whoever may come.
	To bus.User

	// Control marks a grant with which the grantor could get back in after they have lost their
	// own right: the role of an owner or admin, grant_to, and whatever frees somebody from the
	// identity provider.
	Control bool
}

// MayDelegate decides whether somebody may grant access. by is an nkey; an operator with the
// ops seed and the services have other names, and no limit. The error is Forbidden. Whether by
// is active is for the caller to check.
//
// A fixed end, that of a temporary role or of the user, limits every grant. A right that the
// identity provider renews has no known end. It limits only grants of control, to the end of
// the current sign-in; otherwise no user of single sign-on could add a permanent member.
func MayDelegate(s State, by string, d Delegation) error {
	k, err := bus.ParseUserKey(by)
	if err != nil {
		return nil //nolint:nilerr // an operator or a service
	}
	u, _, _ := s.User(k)
	own, _, _ := s.Membership(d.Room, k)
	asOwner := u.Role != bus.Admin
	renewed := u.Account != nil && d.Control && outlasts(d.Until, u.ExpiresAt)
	switch {
	case asOwner && d.Room == "":
		return bus.E(bus.Forbidden, "only an admin may do this")
	case asOwner && (own.Status != bus.Present || own.Role != bus.Owner):
		return bus.E(bus.Forbidden, "only an owner of the room or an admin may do this")
	case asOwner && own.Lasting() != bus.Owner && outlasts(d.Until, own.ExpiresAt):
		return tooLong(d, own.ExpiresAt, "you are owner of room %s until %s, and give nothing beyond that", d.Room, rfc3339(own.ExpiresAt))
	case outlasts(earlier(d.Until, FixedEnd(d.To)), FixedEnd(u)):
		return tooLong(d, FixedEnd(u), "your own access ends at %s, and you give nothing beyond that", rfc3339(FixedEnd(u)))
	case renewed && asOwner && own.Lasting() == bus.Owner && own.AddedBy == bus.BySSO:
		return tooLong(d, u.ExpiresAt, "you own room %s through a single sign-on group, and this would outlast the group", d.Room)
	case renewed && d.Room == "" && d.To.Account == nil:
		return tooLong(d, u.ExpiresAt, "your own access ends at %s unless you sign in again, and this would outlast it", rfc3339(u.ExpiresAt))
	}
	return nil
}

func tooLong(d Delegation, end *time.Time, format string, args ...any) error {
	e := bus.E(bus.Forbidden, format, args...)
	if d.Room == "" || d.To.Key == (bus.UserKey{}) && d.Control {
		return e.WithHint("an admin without an expiry can do it")
	}
	return e.WithHint("the same command with an --expires that ends by %s; or ask a permanent owner or admin", rfc3339(end))
}

// FixedEnd returns the end of a user's access that only an admin can move, or nil. Each sign-in
// moves ExpiresAt of a user of single sign-on, so that is none.
func FixedEnd(u bus.User) *time.Time {
	if u.Account != nil {
		return u.Account.Until
	}
	return u.ExpiresAt
}

// UserGain returns what a change of a user's record grants. ok is false if it grants nothing.
// was is zero for a new user, and for a new key, which somebody else may hold. by makes the change.
func UserGain(was, is bus.User, by bus.UserKey) (d Delegation, ok bool) {
	if is.Status == bus.Revoked {
		return d, false
	}
	ok = was.Key != is.Key ||
		is.Status == bus.Active && was.Status != bus.Active ||
		is.Role == bus.Admin && was.Role != bus.Admin ||
		is.Account == nil && was.Account != nil ||
		outlasts(FixedEnd(is), FixedEnd(was))
	return Delegation{To: is, Until: FixedEnd(is), Control: is.Role == bus.Admin || is.Key == by}, ok
}

// MemberGain returns what a role in a room grants to a user whose membership is was. ok is false
// if it grants nothing: they have that role for at least as long, and on no weaker terms.
func MemberGain(was bus.Membership, id bus.RoomID, to bus.User, g bus.MemberGrant) (d Delegation, ok bool) {
	present := was.Status == bus.Present
	pins := present && was.AddedBy == bus.BySSO && g.ExpiresAt == nil // no group takes the role away any more
	has := was.Lasting().Rank() >= g.Role.Rank() ||
		was.Through == "" && was.Role.Rank() >= g.Role.Rank() && !outlasts(g.ExpiresAt, was.ExpiresAt)
	return Delegation{Room: id, To: to, Until: g.ExpiresAt, Control: pins || g.Role == bus.Owner}, pins || !present || !has
}

// outlasts reports whether the end a is after the end b. nil is never.
func outlasts(a, b *time.Time) bool { return b != nil && (a == nil || a.After(*b)) }

// earlier returns the earlier of two ends. nil is never.
func earlier(a, b *time.Time) *time.Time {
	if outlasts(a, b) {
		return b
	}
	return a
}

func rfc3339(t *time.Time) string { return t.UTC().Format(time.RFC3339) }
