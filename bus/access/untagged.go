package access

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// This file judges sessions without tags: the auth services of the first release write none.
// It can go when no cluster has such a service any more, together with the exception at
// speaker in services/authcallout. Nobody knows which rights these sessions have. So they end
// when their user may have lost a right since they began, also one that they never had.

// mayExceed is Exceeds for such a session of a user who may be connected.
func (s State) mayExceed(session Session, a *Access) bool {
	return s.NarrowedSince(a.User.Key, session.Start.Add(-stream.ClockTolerance))
}

// Late returns a session that may have been admitted on a state that was older by this much
// than its start.
func (s Session) Late(by time.Duration) Session {
	if s.Revision == 0 {
		s.Start = s.Start.Add(-by)
	}
	return s
}

// Assume returns a session with the rights that its user had before the last change. Their
// clients then hear of new rights, some of them twice, because the service that has admitted
// them sends a hint too.
func (s Session) Assume(before *Access) Session {
	if s.Revision == 0 && before != nil {
		s.Rooms, s.Ends = before.Rooms, before.Ends()
	}
	return s
}

// NarrowedSince reports whether a user may have lost a right since that moment, by a
// change of a membership or the end of a room. A session that began then must be
// closed. In doubt the answer is true. It does not say whether the user may be
// connected at all; see Access.
func (s State) NarrowedSince(k bus.UserKey, since time.Time) bool {
	later := func(t time.Time) bool { return t.UnixMilli() > since.UnixMilli() }
	for e := range under(s.table.rooms, k.Hex()+" ") {
		if e.err != nil {
			return true
		}
		if e.member == nil {
			continue
		}
		m, changed := e.member.At(s.Now), e.at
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
		case room.room != nil && ownQueuesOnly(*room.room, m.Role) && later(room.at):
			return true // the room may have restricted its queue groups
		case room.room != nil && room.room.Status != bus.RoomActive && later(room.ended()):
			return true
		}
	}
	return false
}

// ended returns the time at which a room ended. The room must not be active.
func (e *entry) ended() time.Time {
	if e.room.ArchivedAt != nil {
		return *e.room.ArchivedAt
	}
	return e.at
}
