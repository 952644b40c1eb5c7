package access

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
)

// This file evaluates sessions whose tags are missing or can't be parsed. The permissions of these sessions are
// unknown, so they are closed when their user may have lost any permission since they began.

// mayHaveLostRightDuring reports whether a session whose credential doesn't list its permissions must be closed, because the
// user may have lost one since it started. The caller has checked that the user may connect.
func (s State) mayHaveLostRightDuring(session Session, a *Access) bool {
	return s.MayHaveLostRightSince(a.User.Key, session.Start.Add(-stream.ClockTolerance))
}

// StartedEarlier returns s with its start time moved back by the given duration, if the session's credential does not
// list its permissions. Such a session may have been authorized from a state that was that much older. Other sessions
// are returned unchanged.
func (s Session) StartedEarlier(by time.Duration) Session {
	if s.Revision == 0 {
		s.Start = s.Start.Add(-by)
	}
	return s
}

// WithAssumedRights returns the session with a best guess at its permissions, if they are unknown. Normally they are
// read from tags in the connection's credential, and s is returned unchanged. Without such tags, the guess is before,
// the user's access before the latest change.
//
// The guess lets the caller notify the client of permissions that the change has added. At worst the client is told
// twice, because the service that authorized it sends a notice too.
func (s Session) WithAssumedRights(before *Access) Session {
	if s.Revision == 0 && before != nil { // a session without tags has no revision
		s.Rooms = before.Rooms
		s.Ends = before.CredentialExpiry() // when the connection's credential expires
	}
	return s
}

// MayHaveLostRightSince reports whether user k may have lost a room permission after since, through a change to a
// membership or a room. A session that began then must be closed. It is for sessions whose credential doesn't list
// their permissions. If in doubt, it returns true. It doesn't check whether the user may connect at all: see Access.
func (s State) MayHaveLostRightSince(k bus.UserKey, since time.Time) bool {
	isAfterSince := func(t time.Time) bool { return t.UnixMilli() > since.UnixMilli() }
	for e := range withPrefix(s.table.memberships, k.Hex()+" ") {
		if e.err != nil {
			return true // the membership is unreadable
		}
		if e.member == nil {
			continue // the membership was deleted
		}

		// A temporary role that has expired counts as a change at its expiry. At applies the expiry, which clears
		// m.ExpiresAt.
		m := e.membership().At(s.Now)
		changedAt := e.storedAt
		if expiry := e.member.fields.ExpiresAt; expiry != nil && m.ExpiresAt == nil && expiry.After(changedAt) {
			changedAt = *expiry
		}

		roomEntry := s.table.find(RoomKey(m.Room))
		switch {
		case m.Status != bus.Present && m.RemovedAt != nil && isAfterSince(*m.RemovedAt):
			return true
		case m.Status == bus.Removed && m.RemovedAt == nil:
			return true // removed at an unknown time
		case m.Status != bus.Present: // removed before since, or only ever invited
		case isAfterSince(changedAt) && (!m.Role.MayPublish() || m.Topics != nil):
			return true // the user may have been a writer of the whole room before
		case roomEntry.room != nil && ownQueuesOnly(*roomEntry.room, m.Role) && isAfterSince(roomEntry.storedAt):
			return true // the room may have restricted its queue groups
		case roomEntry.room != nil && roomEntry.room.Status != bus.RoomActive && isAfterSince(roomEntry.archivedAt()): // the room was archived after since
			return true
		}
	}
	return false
}

// archivedAt returns when the room in e was archived. The room must not be active.
func (e *entry) archivedAt() time.Time {
	if e.room.ArchivedAt != nil {
		return *e.room.ArchivedAt
	}
	return e.storedAt
}
