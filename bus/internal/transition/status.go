package transition

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// This file has the transitions with which a membership begins and ends.

// Change says who makes a transition, when, and at which storage format level. Its methods are the transitions.
type Change struct {
	By    string // a user's nkey, or the name of an operator or service
	At    time.Time
	Level stream.Level
}

// New returns a Change whose time is now, as records store it.
func New(by string, now time.Time, level stream.Level) Change {
	return Change{By: by, At: now.UTC().Truncate(time.Millisecond), Level: level}
}

// Add starts a room membership, which is permanent if until is nil. former is the record that it replaces. Whatever
// must outlast a membership, such as its topic limits, is carried over from there.
func (c Change) Add(former bus.Membership, role bus.RoomRole, until *time.Time) bus.Membership {
	former = c.fitTopics(former, role)
	m := bus.Membership{
		V: bus.MembershipVersion, Room: former.Room, User: former.User,
		Role: role, Status: bus.Present, ExpiresAt: until,
		AddedAt: c.At, AddedBy: c.By,
		Answers: former.Answers, // the access request that was last approved, which would otherwise be pending again
		Adds:    former.Adds,    // the recent additions by non-admins
		Topics:  former.Topics, TopicsChangedAt: former.TopicsChangedAt,
	}

	// Mark the topic limits as changed. The removal that ended former may not have reached all nodes, so the user may
	// still have consumers for more topics.
	if m.Topics != nil && former.Status != "" {
		m.TopicsChangedAt = &c.At
	}

	// An earlier manual removal must apply again when a temporary membership expires, or a single sign-on group would
	// add the user back.
	if until != nil {
		m.RemovedBy = c.lastingRemoval(former)
	}
	return c.markAssigned(m, true /* isShift */) // a temporary role counts as an on-call shift
}

// Invite is like Add, but the membership begins only with Accept. at is the time of the invitation. It is stored in
// AddedAt, because the invitation stays valid only if the inviter has kept their permission to invite since then.
func (c Change) Invite(former bus.Membership, role bus.RoomRole, until *time.Time, at time.Time) bus.Membership {
	m := c.Add(former, role, until)
	m.Status = bus.Invited
	m.AddedAt = at
	m.RemovedAt = former.RemovedAt
	m.RemovedBy = c.lastingRemoval(former) // an earlier manual removal still applies if the invitation lapses
	return m
}

// lastingRemoval returns the RemovedBy that a temporary membership or an invitation inherits from former. Without it, a
// single sign-on group would add the removed user again once that record has expired.
func (c Change) lastingRemoval(former bus.Membership) string {
	if c.Level < stream.Level8 {
		return ""
	}
	return former.RemovedBy
}

// Accept turns an invitation into a membership.
func (c Change) Accept(m bus.Membership) bus.Membership {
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
func (Change) Decline(m bus.Membership) bus.Membership {
	m.Status = bus.Declined
	return m
}

// Remove ends a membership manually. It records who did so in RemovedBy, so that no single sign-on group or reusable
// invite adds the user again. It also applies to a membership that has already ended in another way.
func (c Change) Remove(m bus.Membership) bus.Membership {
	if m.Status != bus.Removed {
		m = c.markRemoved(m)
	}
	if c.Level >= stream.Level7 { // older storage format levels don't have this field
		m.RemovedBy = c.By
	}
	return m
}

// Retire ends the membership of a key that is being replaced. The record shows the permanent role, if there was one,
// because a rebuilt host gets no more than that.
func (c Change) Retire(m bus.Membership) bus.Membership {
	if m.Afterwards != "" {
		m.Role = m.Afterwards
	}
	return c.markRemoved(m)
}

func (c Change) markRemoved(m bus.Membership) bus.Membership {
	m.Status = bus.Removed
	m.RemovedAt = &c.At
	m.ExpiresAt = nil
	m.Afterwards = ""
	return m
}
