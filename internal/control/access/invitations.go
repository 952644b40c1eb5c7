package access

import (
	"cmp"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// Inviter returns the current key of the user who created the invitation m, or the zero key if an operator created it.
func (s State) Inviter(m record.Membership) bus.UserKey {
	k, err := bus.ParseUserKey(m.AddedBy)
	if err != nil {
		return bus.UserKey{}
	}
	return s.currentKey(k).Key
}

// Invitation returns the membership m as it should be treated now, given that a pending invitation to a room lapses
// when its sender loses the right to make it. A lapsed invitation is returned with the status Declined and a reason.
// Any other membership is returned unchanged.
func (s State) Invitation(m record.Membership) (effective record.Membership, reason string) {
	if m.Status != bus.Invited {
		return m, ""
	}
	inviterKey, err := bus.ParseUserKey(m.AddedBy)
	if err != nil { // sent by an operator, whose invitations don't lapse in this way
		return m, ""
	}

	// Describe the access that the invitation offers. The ignored result only says whether that is more than the
	// invitee has already.
	inviter := s.currentKey(inviterKey) // their newest record, in case they have replaced their key
	invitee, _, _ := s.User(m.User)
	offeredAccess, _ := MemberDelegation(m, m.Room, invitee, bus.MemberGrant{Role: m.Role, ExpiresAt: m.ExpiresAt})

	// The invitation stands if two things are true. First, the inviter has been either an owner of the room or an admin
	// ever since sending it. If they haven't, reason says why.
	stayedOwnerOrAdmin, reason := HeldSince(s, inviterKey, Right{Room: m.Room, Owner: true, Admin: true}, s.invitedAt(m))
	if stayedOwnerOrAdmin {
		// Second, they could send it again today, because their own access lasts at least as long as the offer.
		if MayDelegate(s, inviter.Key.NKey(), offeredAccess) == nil {
			return m, ""
		}
		reason = "does not have the room for that long"
	}

	// The invitation has lapsed. The full reason reads like "alice, who made it, does not have the room for that long".
	m.Status = bus.Declined

	return m, fmt.Sprintf("%s, who made it, %s", cmp.Or(string(inviter.Handle), "somebody"), reason)
}

// invitedAt returns when the invitation m was originally created. m.AddedAt may be later, because earlier releases reset it at
// each key rotation of the invited user.
func (s State) invitedAt(m record.Membership) time.Time {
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
func (s State) Invited(c Change) (record.Membership, bool) {
	if c.Room == "" || c.User == (bus.UserKey{}) {
		return record.Membership{}, false
	}
	m, _, ok := s.Membership(c.Room, c.User)
	return m, ok && m.Status == bus.Invited
}
