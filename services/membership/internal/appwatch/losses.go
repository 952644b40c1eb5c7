package appwatch

import "time"

// nats-server does not count the messages that retention removes before a consumer has read them. Nor does a stream's first
// sequence number prove a loss when it passes a consumer's position, because the consumer's filter may not have matched the removed
// messages. So a record notes how many messages were pending at one reading. Those that have neither been delivered since, nor can
// still be in the stream, are lost. That is a lower bound.

// lossMemory is how long a consumer counts as losing after a loss.
const lossMemory = 15 * time.Minute

// unread describes the messages that were pending for a consumer at one reading.
type unread struct {
	Count      uint64    `json:"count"`
	FirstSeq   uint64    `json:"first_seq"` // of the stream, as are FirstAt and LastSeq
	FirstAt    time.Time `json:"first_at"`
	LastSeq    uint64    `json:"last_seq"`
	Deliveries uint64    `json:"deliveries"`
	Unacked    int       `json:"unacked"`
}

// countLosses adds to r.Lost, and sets r.Unread.
func (r *consumerRecord) countLosses(s *serverStream, c *serverConsumer, last *consumerRecord) {
	u := last.Unread
	// A consumer that was reset has new numbers.
	isComparable := u.Count > 0 && r.Deliveries >= last.Deliveries && r.Deliveries >= u.Deliveries
	missing := uint64(0)
	if isComparable {
		missing = u.countMissing(s, c)
	}
	if missing > 0 && s.hasAppliedRetention(u, r.MeasuredAt) {
		r.Lost += missing
		r.LostAt = r.MeasuredAt
	}
	isSettled := missing > 0 || c.Delivered.StreamSeq >= u.LastSeq || s.State.FirstSeq > u.LastSeq
	// Fewer pending messages than the deliveries explain: some were deleted singly, or the filter has changed.
	hasShrunk := r.Pending+r.Deliveries < u.Count+u.Deliveries
	switch {
	case r.Pending == 0:
	case isComparable && !isSettled && !hasShrunk:
		r.Unread = u
	default:
		r.Unread = unread{r.Pending, s.State.FirstSeq, s.State.FirstTime, s.State.LastSeq, r.Deliveries, r.Unacked}
	}
}

// countMissing returns how many of the messages have left the start of the stream without a delivery.
func (u unread) countMissing(s *serverStream, c *serverConsumer) uint64 {
	if s.State.FirstSeq <= u.FirstSeq {
		return 0
	}
	remaining := uint64(0)
	if s.State.FirstSeq <= u.LastSeq {
		remaining = u.LastSeq - s.State.FirstSeq + 1
	}
	delivered := c.Delivered.Deliveries - u.Deliveries
	// The pending count can be used only while the consumer is at rest, because it falls before the
	// replicas have counted a delivery.
	isAtRest := delivered == 0 && c.Unacked <= u.Unacked
	if isAtRest && s.State.FirstSeq > c.Delivered.StreamSeq+1 {
		remaining = min(remaining, c.Pending)
	}
	return u.Count - min(u.Count, delivered+remaining)
}

// hasAppliedRetention reports whether a limit of the stream can have removed messages since u. If not, the missing messages were
// purged. A stream that keeps few messages of each subject, as a bucket does, is meant to replace unread ones.
func (s *serverStream) hasAppliedRetention(u unread, now time.Time) bool {
	if s.Config.MaxPerSubject > 0 {
		return false
	}
	haveExpired := s.Config.MaxAge > 0 && now.Sub(u.FirstAt) >= s.Config.MaxAge
	isPushingOut := s.Config.Discard == "old" && (s.isAtLimit() || s.percentFull() > nearlyFullPercent)
	return haveExpired || isPushingOut
}
