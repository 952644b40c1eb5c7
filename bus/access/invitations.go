package access

import (
	"cmp"
	"fmt"
	"time"

	"unibus.internal/bus"
)

// Inviter returns the current key of the user who created the invitation m, or the zero key if an operator created it.
func (s State) Inviter(m bus.Membership) bus.UserKey {
	k, err := bus.ParseUserKey(m.AddedBy)
	if err != nil {
		return bus.UserKey{}
	}
	return s.currentKey(k).Key
}

// Invitation checks whether the invitation m is still valid. It is valid if the inviter has held the right to invite without
// interruption, and could issue the same invitation now. If it is not, Invitation returns m with the status Declined, and the
// reason. Valid invitations and other memberships are returned unchanged.
func (s State) Invitation(m bus.Membership) (now bus.Membership, reason string) {
	if m.Status != bus.Invited {
		return m, ""
	}
	k, err := bus.ParseUserKey(m.AddedBy)
	if err != nil { // an operator
		return m, ""
	}
	by := s.currentKey(k)
	to, _, _ := s.User(m.User)
	d, _ := MemberDelegation(m, m.Room, to, bus.MemberGrant{Role: m.Role, ExpiresAt: m.ExpiresAt})
	held, reason := HeldSince(s, k, Right{Room: m.Room, Owner: true, Admin: true}, s.invitedAt(m))
	if held {
		if MayDelegate(s, by.Key.NKey(), d) == nil {
			return m, ""
		}
		reason = "does not have the room for that long"
	}
	m.Status = bus.Declined
	return m, fmt.Sprintf("%s, who made it, %s", cmp.Or(string(by.Handle), "somebody"), reason)
}

// invitedAt returns when the invitation m was originally created. m.AddedAt may be later, because earlier releases reset it at
// each key rotation of the invited user.
func (s State) invitedAt(m bus.Membership) time.Time {
	all := s.membershipHistory(m)
	return all[len(all)-1].AddedAt
}

// Invitations returns the valid room invitations that user k has not yet answered, sorted by room ID.
func (s State) Invitations(k bus.UserKey) []bus.RoomInvitation {
	out := []bus.RoomInvitation{}
	for _, m := range s.MembershipsOf(k) {
		r, _, ok := s.Room(m.Room)
		if now, _ := s.Invitation(m.Membership); now.Status != bus.Invited || !ok || r.Status != bus.RoomActive {
			continue
		}
		i := bus.RoomInvitation{Room: m.Room, Role: m.Role, At: m.AddedAt, Durable: r.Durable, Encrypted: r.Encrypted}
		if by, err := bus.ParseUserKey(m.AddedBy); err == nil {
			u, _, _ := s.User(by)
			i.By = by
			i.Handle = u.Handle
		}
		out = append(out, i)
	}
	return out
}

// Invited returns the membership that c wrote, and reports whether it is an unanswered invitation.
func (s State) Invited(c Change) (bus.Membership, bool) {
	if c.Room == "" || c.User == (bus.UserKey{}) {
		return bus.Membership{}, false
	}
	m, _, ok := s.Membership(c.Room, c.User)
	return m, ok && m.Status == bus.Invited
}
