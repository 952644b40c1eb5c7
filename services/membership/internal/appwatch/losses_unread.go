package appwatch

import "time"

// A stream's first sequence number proves no loss when it passes a consumer's position, because the consumer's filter may not have
// matched the removed messages. So a record notes how many messages were pending at one reading. Those that have neither been
// delivered since, nor can still be in the stream, are lost. That is a lower bound.

// unread describes the messages that were pending for a consumer at one reading.
type unread struct {
	Count      uint64    `json:"count"`
	FirstSeq   uint64    `json:"first_seq"` // of the stream, as are FirstAt and LastSeq
	FirstAt    time.Time `json:"first_at"`
	LastSeq    uint64    `json:"last_seq"`
	Deliveries uint64    `json:"deliveries,omitzero"`
	Unacked    int       `json:"unacked,omitzero"`
}

// followUnread sets r.Unread, and returns how many pending messages retention has removed.
func (r *consumerRecord) followUnread(s *serverStream, c *serverConsumer, last *consumerRecord) (lost uint64) {
	if u := last.Unread; u != nil {
		missing := u.countMissing(s, c)
		if missing > 0 && s.hasAppliedRetention(u.FirstAt, r.MeasuredAt) {
			lost = missing
		}
		isSettled := missing > 0 || c.Delivered.StreamSeq >= u.LastSeq || s.State.FirstSeq > u.LastSeq
		// Fewer pending messages than the deliveries explain: some were deleted singly, or the filter has changed.
		hasShrunk := r.Pending+r.Deliveries < u.Count+u.Deliveries
		if r.Pending > 0 && !isSettled && !hasShrunk {
			r.Unread = u
		}
	}
	if r.Pending > 0 && r.Unread == nil {
		r.Unread = unreadOf(s, c)
	}
	return lost
}

func unreadOf(s *serverStream, c *serverConsumer) *unread {
	return &unread{c.Pending, s.State.FirstSeq, s.State.FirstTime, s.State.LastSeq, c.Delivered.Deliveries, c.Unacked}
}

// countMissing returns how many of the messages have left the start of the stream without a delivery.
func (u *unread) countMissing(s *serverStream, c *serverConsumer) uint64 {
	if s.State.FirstSeq <= u.FirstSeq {
		return 0
	}
	remaining := s.countHeldUpTo(u.LastSeq)
	delivered := excess(c.Delivered.Deliveries, u.Deliveries)
	// The pending count can be used only while the consumer is at rest, because it falls before the
	// replicas have counted a delivery.
	isAtRest := delivered == 0 && c.Unacked <= u.Unacked
	if isAtRest && s.State.FirstSeq > c.Delivered.StreamSeq+1 {
		remaining = min(remaining, c.Pending)
	}
	return excess(u.Count, delivered+remaining)
}

// followPosition sets r.nextSeq, and returns how many messages a consumer without a filter has skipped because of retention. That
// includes those that came and went between two readings, as in a burst that is larger than the stream.
func (r *consumerRecord) followPosition(s *serverStream, c *serverConsumer, last *consumerRecord) (lost uint64) {
	mayHaveGaps := s.State.NumDeleted > 0 || s.Mirror != nil || s.isReplacing() || s.Config.AllowRollup || s.Config.AllowTTL
	hasPosition := r.Deliveries > 0 || r.Pending == s.State.Messages // before the first delivery, it may begin anywhere
	if c.isFiltered() || mayHaveGaps || !hasPosition {
		return 0
	}
	r.nextSeq = max(c.Delivered.StreamSeq+1, s.State.FirstSeq)
	publishedAfter := last.MeasuredAt
	if last.Unread != nil {
		publishedAfter = last.Unread.FirstAt
	}
	if last.nextSeq == 0 || s.State.FirstSeq <= last.nextSeq || !s.hasAppliedRetention(publishedAfter, r.MeasuredAt) {
		return 0
	}
	skipped := excess(r.nextSeq-last.nextSeq, r.Deliveries-last.Deliveries)
	if skipped > 0 && r.Unread != nil { // so that followUnread does not count them again
		r.Unread = unreadOf(s, c)
	}
	return min(skipped, s.State.FirstSeq-last.nextSeq)
}
