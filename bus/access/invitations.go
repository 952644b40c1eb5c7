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

// Invitation checks whether the room invitation m is still valid. That requires that the inviter has been allowed to
// invite without interruption, and could issue the same invitation now. An invalid invitation is returned with the
// status Declined and a reason. Valid invitations and other memberships are returned unchanged.
func (s State) Invitation(m bus.Membership) (effective bus.Membership, reason string) {
	if m.Status != bus.Invited {
		return m, ""
	}
	k, err := bus.ParseUserKey(m.AddedBy)
	if err != nil { // an operator
		return m, ""
	}

	// The inviter may have replaced their key since. They must have been an owner of the room, or an admin, ever since
	// the invitation, and their own access must last at least as long as the access that they offered.
	inviter := s.currentKey(k)
	invitee, _, _ := s.User(m.User)
	delegation, _ := MemberDelegation(m, m.Room, invitee, bus.MemberGrant{Role: m.Role, ExpiresAt: m.ExpiresAt})
	held, reason := HeldSince(s, k, Right{Room: m.Room, Owner: true, Admin: true}, s.invitedAt(m))
	if held {
		if MayDelegate(s, inviter.Key.NKey(), delegation) == nil {
			return m, ""
		}
		reason = "does not have the room for that long"
	}

	m.Status = bus.Declined

	// For example: "alice, who made it, does not have the room for that long".
	return m, fmt.Sprintf("%s, who made it, %s", cmp.Or(string(inviter.Handle), "somebody"), reason)
}

// invitedAt returns when the invitation m was originally created. m.AddedAt may be later, because earlier releases reset it at
// each key rotation of the invited user.
func (s State) invitedAt(m bus.Membership) time.Time {
	history := s.membershipHistory(m)
	return history[len(history)-1].AddedAt
}

// Invitations returns the valid room invitations that user k has not yet answered, sorted by room ID.
func (s State) Invitations(k bus.UserKey) []bus.RoomInvitation {
	out := []bus.RoomInvitation{}
	for _, m := range s.MembershipsOf(k) {
		r, _, ok := s.Room(m.Room)

		// Skip anything but a valid invitation to an active room. s.Invitation shows an invitation as declined if its
		// inviter has lost the permission to invite.
		if effective, _ := s.Invitation(m.Membership); effective.Status != bus.Invited || !ok || r.Status != bus.RoomActive {
			continue
		}

		invitation := bus.RoomInvitation{Room: m.Room, Role: m.Role, At: m.AddedAt, Durable: r.Durable, Encrypted: r.Encrypted}

		// AddedBy isn't a key if an operator sent the invitation.
		if inviterKey, err := bus.ParseUserKey(m.AddedBy); err == nil {
			u, _, _ := s.User(inviterKey)
			invitation.By = inviterKey
			invitation.Handle = u.Handle
		}
		out = append(out, invitation)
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
