package appwatch

import (
	"time"

	"unibus.internal/bus"
)

// nats-server doesn't count lost messages. Comparing two polls can reveal three ways in which a message leaves a
// consumer's backlog unacknowledged: retention removes it before delivery (losses_unread.go) or after delivery
// (losses_expired.go), or it reaches max_deliver (losses_given_up.go). docs/programs/streams-and-consumers.md lists the
// other ways.

// lossReportPeriod is how long a consumer or stream is reported as losing messages after a loss.
const lossReportPeriod = 15 * time.Minute

// countLosses adds the messages that consumer c of stream s has lost since the previous poll (last) to r's running
// totals. A consumer can lose a message in three ways:
//   - undelivered: the stream's limits removed it before it was delivered
//   - expired: the limits removed it after delivery, but before it was acknowledged
//   - given up: it reached max_deliver
//
// Each count method also saves in r what it needs at the next poll.
func (r *consumerRecord) countLosses(s *serverStream, c *serverConsumer, last *consumerRecord) {
	baseline := last
	if wasReset := r.Deliveries < last.Deliveries; wasReset {
		baseline = &consumerRecord{} // keep the totals, but don't compare positions across a consumer reset
	}

	// There are two estimates of undelivered losses. One checks what became of the messages that were pending at an
	// earlier poll. The other looks for a jump in the consumer's position. They can see the same loss, so take the
	// larger instead of the sum.
	undelivered := max(r.countLostFromSnapshot(s, c, baseline), r.countSkipped(s, c, baseline))
	expired := r.countExpired(s, c, baseline)
	r.Expired = last.Expired + expired
	givenUp := r.countGivenUp(s, c, baseline)
	r.GivenUp = last.GivenUp + givenUp

	r.Lost = last.Lost + undelivered + expired + givenUp
	r.LostAt = last.LostAt
	if r.Lost > last.Lost {
		r.LostAt = r.MeasuredAt
	}
}

// mayHaveHitLimit reports whether a stream limit can have removed messages since an earlier poll, at which the
// oldest message dated from firstAt. If not, any missing messages were purged, deleted or replaced on purpose.
func (s *serverStream) mayHaveHitLimit(firstAt, now time.Time) bool {
	answeredBy := now.Add(pollInterval) // now is the time of the request, and the response can be later
	return s.hasAppliedMaxAge(firstAt, answeredBy) || s.isEvicting()
}

// hasAppliedMaxAge reports whether max_age can have removed messages since an earlier poll, at which the oldest message
// dated from firstAt.
func (s *serverStream) hasAppliedMaxAge(firstAt, now time.Time) bool {
	isBucket := streamKind(s.Name) != bus.AppPlainStream // values in KV and object stores are meant to expire
	if isBucket || s.Config.MaxAge <= 0 || now.Sub(firstAt) < s.Config.MaxAge {
		return false
	}
	return !s.replacesPerSubject() || s.isAboutToExpire(s.latestRemovedPublishTime(), now)
}

// isEvicting reports whether the stream is nearly full and discards its oldest messages to make room.
func (s *serverStream) isEvicting() bool {
	isFull := s.isAtLimit() || s.percentFull() > nearlyFullPercent
	return isFull && s.Config.Discard == "old" && !s.replacesPerSubject()
}

// replacesPerSubject reports whether the stream keeps only the newest messages of each subject, and so is meant to
// replace unread ones.
func (s *serverStream) replacesPerSubject() bool {
	return s.Config.MaxPerSubject > 0 && !s.Config.RefusesPerSubject
}

// latestRemovedPublishTime returns a time by which all the messages before the stream's first one had been published.
func (s *serverStream) latestRemovedPublishTime() time.Time {
	if s.State.Messages == 0 {
		return s.State.LastTime
	}
	return s.State.FirstTime
}

// isAboutToExpire reports whether max_age has removed a message published at publishedAt, or will by the next poll.
func (s *serverStream) isAboutToExpire(publishedAt, now time.Time) bool {
	return s.Config.MaxAge > 0 && now.Sub(publishedAt) >= s.Config.MaxAge-pollInterval
}

// maxStoredUpTo returns an upper bound for the number of messages up to seq that are still in the stream.
func (s *serverStream) maxStoredUpTo(seq uint64) uint64 { return subOrZero(seq+1, s.State.FirstSeq) }
