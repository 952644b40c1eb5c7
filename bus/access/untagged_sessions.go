package access

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// This file evaluates sessions without tags, which the auth services of the first release create. It can be removed
// when no cluster has such a service any more, together with the matching exception in services/authcallout. The rights
// of these sessions are unknown, so they are closed when their user may have lost any right since they began.

// untaggedExceeds is Exceeds for an untagged session of a user who may connect.
func (s State) untaggedExceeds(session Session, a *Access) bool {
	return s.MayHaveLostRightSince(a.User.Key, session.Start.Add(-stream.ClockTolerance))
}

// StartedEarlier returns the session with an earlier start if it has no tags, because it may have been authorized on a state that
// was older by that much.
func (s Session) StartedEarlier(by time.Duration) Session {
	if s.Revision == 0 {
		s.Start = s.Start.Add(-by)
	}
	return s
}

// WithAssumedRights gives an untagged session the rights that its user had before the last change. The client is then notified of
// new rights, possibly twice, because the service that authorized it sends a notice too.
func (s Session) WithAssumedRights(before *Access) Session {
	if s.Revision == 0 && before != nil {
		s.Rooms, s.Ends = before.Rooms, before.CredentialExpiry()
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
		m, changed := e.member.At(s.Now), e.storedAt
		if end := e.member.ExpiresAt; end != nil && m.ExpiresAt == nil && end.After(changed) {
			changed = *end
		}
		room := s.table.find(RoomKey(m.Room))
		switch {
		case m.Status != bus.Present && m.RemovedAt != nil && later(*m.RemovedAt):
			return true
		case m.Status == bus.Removed && m.RemovedAt == nil:
			return true
		case m.Status != bus.Present: // removed before that moment, or never more than invited
		case later(changed) && !m.Role.MayPublish():
			return true // the user may have been a writer before
		case room.room != nil && ownQueuesOnly(*room.room, m.Role) && later(room.storedAt):
			return true // the room may have restricted its queue groups
		case room.room != nil && room.room.Status != bus.RoomActive && later(room.archivedAt()):
			return true
		}
	}
	return false
}

// archivedAt returns the time at which a room ended. The room must not be active.
func (e *entry) archivedAt() time.Time {
	if e.room.ArchivedAt != nil {
		return *e.room.ArchivedAt
	}
	return e.storedAt
}
