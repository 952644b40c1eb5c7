package access

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// This file evaluates sessions without tags, which the auth services of the first release create. It can be removed
// when no cluster has such a service any more, together with the matching exception in services/authcallout. The rights
// of these sessions are unknown, so they are closed when their user may have lost any right since they began.

// untaggedExceeds reports whether a session whose credential does not list its rights must be closed, because the user may
// have lost a right since it started. The caller has checked that the user may connect.
func (s State) untaggedExceeds(session Session, a *Access) bool {
	return s.MayHaveLostRightSince(a.User.Key, session.Start.Add(-stream.ClockTolerance))
}

// StartedEarlier returns s with its start time moved back by the given duration, if the session's credential does not list its
// rights. Such a session may have been authorized from a state that was that much older. Other sessions are returned
// unchanged.
func (s Session) StartedEarlier(by time.Duration) Session {
	if s.Revision == 0 {
		s.Start = s.Start.Add(-by)
	}
	return s
}

// WithAssumedRights returns s with the rights in before, the user's access before the last change, if the session's credential
// does not list its rights. The client is then notified of new rights, possibly twice, because the service that authorized it
// sends a notice too.
func (s Session) WithAssumedRights(before *Access) Session {
	if s.Revision == 0 && before != nil {
		s.Rooms = before.Rooms
		s.Ends = before.CredentialExpiry()
	}
	return s
}

// MayHaveLostRightSince reports whether a user may have lost a right after since, through a change of a membership or an
// archived room. A session that began then must be closed. If in doubt, it returns true. It does not check whether the
// user may connect at all; see Access.
func (s State) MayHaveLostRightSince(k bus.UserKey, since time.Time) bool {
	later := func(t time.Time) bool { return t.UnixMilli() > since.UnixMilli() }
	for e := range withPrefix(s.table.memberships, k.Hex()+" ") {
		if e.err != nil {
			return true
		}
		if e.member == nil {
			continue
		}
		m := e.membership().At(s.Now)
		changed := e.storedAt
		if end := e.member.fields.ExpiresAt; end != nil && m.ExpiresAt == nil && end.After(changed) {
			changed = *end
		}
		room := s.table.find(RoomKey(m.Room))
		switch {
		case m.Status != bus.Present && m.RemovedAt != nil && later(*m.RemovedAt):
			return true
		case m.Status == bus.Removed && m.RemovedAt == nil:
			return true
		case m.Status != bus.Present: // removed before that moment, or never more than invited
		case later(changed) && (!m.Role.MayPublish() || m.Topics != nil):
			return true // the user may have been a writer of the whole room before
		case room.room != nil && ownQueuesOnly(*room.room, m.Role) && later(room.storedAt):
			return true // the room may have restricted its queue groups
		case room.room != nil && room.room.Status != bus.RoomActive && later(room.archivedAt()):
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
