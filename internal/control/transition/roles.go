package transition

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// This file has the transitions that change a current member's role, or when and how the membership expires.

// SetRole returns m with a new current role, and the same expiry. If the membership came from a single sign-on group or
// from membership of another room, it keeps depending on that.
func (c Change) SetRole(m record.Membership, role bus.RoomRole) record.Membership {
	isPromoted := m.Role != bus.Owner && role == bus.Owner
	if isPromoted {
		m.OwnerSince = &c.At // invitations that the member sent before this promotion stay invalid
	}
	m.Role = role
	return c.fitTopics(m, role) // drops the topics for publishing if role may not publish
}

// SetPermanentRole returns m with role as its permanent role, and without any temporary role. If the old permanent role
// came from a single sign-on group, the new one still depends on that group: see Adopt.
func (c Change) SetPermanentRole(m record.Membership, role bus.RoomRole) record.Membership {
	m.ExpiresAt = nil
	m.Afterwards = ""  // the role that was to follow the temporary one
	m.Through = ""     // the room whose membership the temporary role depended on
	m.Assigned = false // marked a temporary role that was given without an access request
	m.RemovedBy = ""   // who had removed the user manually
	return c.SetRole(m, role)
}

// SetTemporaryRole puts a role above the permanent one, in place of any other temporary role. The role counts as an on-call
// shift, unless Approve is called next.
func (c Change) SetTemporaryRole(m record.Membership, role bus.RoomRole, until time.Time) record.Membership {
	m.Afterwards = m.PermanentRole()
	m.ExpiresAt = &until
	m.Through = ""
	return c.markIfOnCallShift(c.SetRole(m, role), true /* isShift */)
}

// ReplaceRoles returns m with role until the given time, or permanently if until is nil. After that time the member has
// the role afterwards, or leaves the room if it is empty. Nothing remains of m's earlier roles, or of their dependence
// on a single sign-on group or another room.
//
// Ending a permanent role that no group gave counts as a manual removal. Otherwise a group or a reusable invite could
// add the user again after the expiry, with more than they had before.
func (c Change) ReplaceRoles(m record.Membership, role bus.RoomRole, until *time.Time, afterwards bus.RoomRole) record.Membership {
	if IsByGroup(m) {
		m = c.Adopt(m)
	} else if m.PermanentRole() != "" {
		m.RemovedBy = c.By // cleared below if a permanent role remains
	}
	if until == nil {
		return c.SetPermanentRole(m, role)
	}

	m = c.SetTemporaryRole(m, role, *until)
	m.Afterwards = afterwards
	if afterwards == "" {
		return m
	}

	m.RemovedBy = ""                  // a permanent role overrides an earlier manual removal
	return c.fitTopics(m, afterwards) // the topics must stay valid after the expiry
}

// Adopt makes the author of the change responsible for a membership. No group takes its role away afterwards.
func (c Change) Adopt(m record.Membership) record.Membership {
	m.AddedBy = c.By
	return m
}

// Approve records that the membership m answers the access request made at requestedAt. old is the membership before the
// approval. A user on call who requests more access stays on call.
func (c Change) Approve(old, m record.Membership, requestedAt time.Time) record.Membership {
	wasOnCall := old.Status == bus.Present && old.ExpiresAt != nil && !old.IsByRequest()
	m.Answers = &requestedAt
	return c.markIfOnCallShift(m, wasOnCall)
}

// DependOn makes a temporary role end when its user leaves the room with the ID trusted. If trusted is empty, the
// role depends on no room.
func (Change) DependOn(m record.Membership, trusted bus.RoomID) record.Membership {
	m.Through = trusted
	return m
}

// markIfOnCallShift stores whether a temporary role is an on-call shift. A role without Answers always counts as a
// shift, and needs no mark.
func (c Change) markIfOnCallShift(m record.Membership, isShift bool) record.Membership {
	m.Assigned = isShift && m.ExpiresAt != nil && m.Answers != nil
	return m
}
