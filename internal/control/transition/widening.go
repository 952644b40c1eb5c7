package transition

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// Widening says in which ways one membership gives more than another. The zero value means in none.
type Widening struct {
	PermanentRole bool // the permanent role is higher, or there was none
	TemporaryRole bool // the temporary role is higher, lasts longer, or no longer depends on another room
	LeavesGroup   bool // the permanent role no longer depends on a single sign-on group
	Topics        bool // some topic is no longer excluded
}

// Compare reports in which ways the membership next gives more than old. If old is an invitation or has ended, it
// counts as giving nothing. If next is an invitation, it counts as accepted.
func Compare(old, next record.Membership) Widening {
	if old.Status != bus.Present {
		old = record.Membership{Topics: old.Topics}
	}
	return Widening{
		PermanentRole: next.PermanentRole().Rank() > old.PermanentRole().Rank(),
		TemporaryRole: next.ExpiresAt != nil && !coversTemporaryRole(old, next),
		LeavesGroup:   IsByGroup(old) && !IsByGroup(next), // the permanent role no longer depends on a single sign-on group
		Topics:        !old.Topics.Includes(next.Topics),
	}
}

// coversTemporaryRole reports whether the membership old already gives at least the temporary role of next, for at
// least as long. next must have an expiry.
func coversTemporaryRole(old, next record.Membership) bool {
	if old.PermanentRole().Rank() >= next.Role.Rank() {
		return true
	}
	endsNoEarlier := old.ExpiresAt != nil && !old.ExpiresAt.Before(*next.ExpiresAt)

	// A role that was approved automatically depends on membership in another room, named by Through. old must have no
	// such condition, or the same one as next.
	dependsOnNoMore := old.Through == "" || old.Through == next.Through
	return old.Role.Rank() >= next.Role.Rank() && endsNoEarlier && dependsOnNoMore
}

// Until returns when the access that next has gained expires, or nil if it doesn't.
func (w Widening) Until(next record.Membership) *time.Time {
	topicsStay := w.Topics && next.PermanentRole() != ""
	if w.PermanentRole || w.LeavesGroup || topicsStay {
		return nil
	}
	return next.ExpiresAt
}
