package transition

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// This file has the transitions with which a membership begins and ends.

// Change says who makes a transition, and when. Its methods are the transitions.
type Change struct {
	By string // a user's nkey, or the name of an operator or service
	At time.Time
}

// New returns a Change whose time is now, as records store it.
func New(by string, now time.Time) Change {
	return Change{By: by, At: now.UTC().Truncate(time.Millisecond)}
}

// Add returns the record of a user who becomes a member of a room, with role. The membership lasts until the given
// time, or permanently if until is nil. former is the user's previous record for the room, and has an empty Status if
// there was none. Its topic limits and some history are carried over.
func (c Change) Add(former record.Membership, role bus.RoomRole, until *time.Time) record.Membership {
	former = c.fitTopics(former, role) // drop the topics for publishing if role may not publish
	m := record.Membership{
		V: record.MembershipVersion, Room: former.Room, User: former.User,
		Role: role, Status: bus.Present, ExpiresAt: until,
		AddedAt: c.At, AddedBy: c.By,
		// The time of the user's last approved access request. Without it, that old request would show up as pending
		// again.
		Answers: former.Answers,

		// The log of who has recently added this user to the room.
		Adds:   former.Adds,
		Topics: former.Topics, TopicsChangedAt: former.TopicsChangedAt,
	}

	// A returning member may still have consumers from their earlier membership, if its removal didn't reach all nodes.
	// Those may cover more topics than are allowed now, so record this as a change of the topic limits.
	if m.Topics != nil && former.Status != "" {
		m.TopicsChangedAt = &c.At
	}

	// An earlier manual removal must apply again when a temporary membership expires, or a single sign-on group would
	// add the user back.
	if until != nil {
		m.RemovedBy = former.RemovedBy
	}

	// A temporary role that is assigned directly, like this one, counts as an on-call shift. The call has no effect on
	// a permanent role.
	return c.markIfOnCallShift(m, true /* isShift */)
}

// Invite returns the record of a user who is invited to a room, and becomes a member only by accepting. role and until
// describe that future membership, and former is the user's previous record for the room.
//
// invitedAt is normally the current time. An invitation is void if the inviter's permissions changed after it, so the
// caller passes a later time if a node with a fast clock has dated such a change in the future.
func (c Change) Invite(former record.Membership, role bus.RoomRole, until *time.Time, invitedAt time.Time) record.Membership {
	m := c.Add(former, role, until)
	m.Status = bus.Invited
	m.AddedAt = invitedAt

	// The user hasn't joined yet, so keep the facts of any earlier removal. A manual removal must still apply if the
	// invitation lapses, or a single sign-on group could add the user back.
	m.RemovedAt = former.RemovedAt
	m.RemovedBy = former.RemovedBy
	return m
}

// Accept turns an invitation into a membership.
func (c Change) Accept(m record.Membership) record.Membership {
	m.Status = bus.Present
	m.AddedAt = c.At
	m.RemovedAt = nil

	// RemovedBy records an earlier manual removal, which keeps single sign-on groups from adding the user again. A
	// permanent membership overrides it, but it must outlast a temporary one.
	if m.ExpiresAt == nil {
		m.RemovedBy = ""
	}
	return m
}

// Decline ends an invitation, whether its user declines it or an owner withdraws it.
func (Change) Decline(m record.Membership) record.Membership {
	m.Status = bus.Declined
	return m
}

// Remove ends a membership manually. It records who did so in RemovedBy, so that no single sign-on group or reusable
// invite adds the user again. It also applies to a membership that has already ended in another way.
func (c Change) Remove(m record.Membership) record.Membership {
	if m.Status != bus.Removed {
		m = c.markRemoved(m)
	}
	m.RemovedBy = c.By
	return m
}

// Retire ends the membership of a key that is being replaced. The record shows the permanent role, if there was one,
// because a rebuilt host gets no more than that.
func (c Change) Retire(m record.Membership) record.Membership {
	if m.Afterwards != "" {
		m.Role = m.Afterwards
	}
	return c.markRemoved(m)
}

func (c Change) markRemoved(m record.Membership) record.Membership {
	m.Status = bus.Removed
	m.RemovedAt = &c.At
	m.ExpiresAt = nil
	m.Afterwards = ""
	return m
}
