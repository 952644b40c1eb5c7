package appwatch

import (
	"time"

	"unibus.internal/bus"
)

// nats-server counts no loss. A message leaves a consumer's backlog unacknowledged in three ways that two readings can show:
// retention removes it before its delivery (losses_unread.go) or after it (losses_expired.go), or it reaches max_deliver
// (losses_given_up.go). docs/programs/streams-and-consumers.md lists every other way.

// lossMemory is how long a consumer or stream counts as losing after a loss.
const lossMemory = 15 * time.Minute

// countLosses sets the counts of lost messages, and what the next reading needs for them.
func (r *consumerRecord) countLosses(s *serverStream, c *serverConsumer, last *consumerRecord) {
	before := last
	if wasReset := r.Deliveries < last.Deliveries; wasReset {
		before = &consumerRecord{}
	}
	unread := max(r.followUnread(s, c, before), r.followPosition(s, c, before))
	expired := r.followOldest(s, c, before)
	r.Expired = last.Expired + expired
	givenUp := r.followAbandoned(s, c, before)
	r.GivenUp = last.GivenUp + givenUp
	r.Lost = last.Lost + unread + expired + givenUp
	r.LostAt = last.LostAt
	if r.Lost > last.Lost {
		r.LostAt = r.MeasuredAt
	}
}

// hasAppliedRetention reports whether a limit can have removed messages since the oldest one was from firstAt. If not, the missing
// messages were purged, deleted or replaced, which somebody has asked for.
func (s *serverStream) hasAppliedRetention(firstAt, now time.Time) bool {
	answeredBy := now.Add(readInterval) // a reading has the time of its request
	return s.hasAppliedMaxAge(firstAt, answeredBy) || s.isPushingOut()
}

func (s *serverStream) hasAppliedMaxAge(firstAt, now time.Time) bool {
	isBucket := streamKind(s.Name) != bus.AppPlainStream // its values are meant to expire
	if isBucket || s.Config.MaxAge <= 0 || now.Sub(firstAt) < s.Config.MaxAge {
		return false
	}
	return !s.isReplacing() || s.isAboutToExpire(s.removedUpTo(), now)
}

func (s *serverStream) isPushingOut() bool {
	isFull := s.isAtLimit() || s.percentFull() > nearlyFullPercent
	return isFull && s.Config.Discard == "old" && !s.isReplacing()
}

// isReplacing reports whether the stream keeps few messages of each subject, and so is meant to replace unread ones.
func (s *serverStream) isReplacing() bool {
	return s.Config.MaxPerSubject > 0 && !s.Config.RefusesPerSubject
}

// removedUpTo returns a time by which all messages before the first one were published.
func (s *serverStream) removedUpTo() time.Time {
	if s.State.Messages == 0 {
		return s.State.LastTime
	}
	return s.State.FirstTime
}

// isAboutToExpire reports whether max_age removes a message by the next reading, if it has not done so yet.
func (s *serverStream) isAboutToExpire(publishedAt, now time.Time) bool {
	return s.Config.MaxAge > 0 && now.Sub(publishedAt) >= s.Config.MaxAge-readInterval
}

// countHeldUpTo returns how many messages up to a sequence number the stream can still have.
func (s *serverStream) countHeldUpTo(seq uint64) uint64 { return excess(seq+1, s.State.FirstSeq) }
