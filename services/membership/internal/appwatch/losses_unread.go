package appwatch

import "time"

// A stream's first sequence passing a consumer's position doesn't prove a loss, because the consumer's filter may not
// have matched the removed messages. A record therefore notes how many messages were pending at one poll. Those that
// haven't been delivered since, and can't still be in the stream, are lost. This gives a lower bound.

// pendingSnapshot describes the messages that were pending for a consumer at one poll.
type pendingSnapshot struct {
	Count      uint64    `json:"count"`
	FirstSeq   uint64    `json:"first_seq"` // of the stream, as are FirstAt and LastSeq
	FirstAt    time.Time `json:"first_at"`
	LastSeq    uint64    `json:"last_seq"`
	Deliveries uint64    `json:"deliveries,omitzero"`
	Unacked    int       `json:"unacked,omitzero"`
}

// countLostPending returns how many of the messages that were pending at an earlier poll have since been removed by the
// stream's limits without being delivered. last is the record of the previous poll, whose snapshot describes those
// messages. It also sets r.PendingSnapshot for the next poll.
func (r *consumerRecord) countLostPending(s *serverStream, c *serverConsumer, last *consumerRecord) (lost uint64) {
	if snapshot := last.PendingSnapshot; snapshot != nil {
		missing := snapshot.countMissing(s, c)
		if missing > 0 && s.hasAppliedRetention(snapshot.FirstAt, r.MeasuredAt) {
			lost = missing
		}

		// Keep the snapshot until some of its messages turn out to be missing, or all have been delivered or removed.
		isResolved := missing > 0 || c.Delivered.StreamSeq >= snapshot.LastSeq || s.State.FirstSeq > snapshot.LastSeq
		// Also drop the snapshot if deliveries don't explain the fall in pending messages. Some were then deleted
		// individually, or the filter has changed.
		hasShrunk := r.Pending+r.Deliveries < snapshot.Count+snapshot.Deliveries
		if r.Pending > 0 && !isResolved && !hasShrunk {
			r.PendingSnapshot = snapshot
		}
	}

	if r.Pending > 0 && r.PendingSnapshot == nil {
		r.PendingSnapshot = newPendingSnapshot(s, c)
	}
	return lost
}

func newPendingSnapshot(s *serverStream, c *serverConsumer) *pendingSnapshot {
	return &pendingSnapshot{c.Pending, s.State.FirstSeq, s.State.FirstTime, s.State.LastSeq, c.Delivered.Deliveries, c.Unacked}
}

// countMissing returns how many of the messages that were pending for consumer c at snapshot p have since been removed
// from the start of stream s, without being delivered.
func (p *pendingSnapshot) countMissing(s *serverStream, c *serverConsumer) uint64 {
	if s.State.FirstSeq <= p.FirstSeq {
		return 0
	}

	remaining := s.maxStoredUpTo(p.LastSeq) // at most this many of them are still stored
	delivered := subOrZero(c.Delivered.Deliveries, p.Deliveries)
	// c.Pending may give a tighter limit. It is usable only while nothing is being delivered, because it drops before
	// the replicas have counted a delivery.
	isIdle := delivered == 0 && c.Unacked <= p.Unacked
	if isIdle && s.State.FirstSeq > c.Delivered.StreamSeq+1 {
		remaining = min(remaining, c.Pending)
	}
	return subOrZero(p.Count, delivered+remaining)
}

// countSkipped returns how many messages an unfiltered consumer has skipped since the previous poll (last), because the
// stream's limits removed them. That includes messages that came and went between the polls, as in a burst that is
// larger than the stream. It also sets r.nextSeq for the next poll.
func (r *consumerRecord) countSkipped(s *serverStream, c *serverConsumer, last *consumerRecord) (lost uint64) {
	// This method works only if the consumer should receive every sequence number.
	mayHaveGaps := s.State.NumDeleted > 0 || s.Mirror != nil || s.replacesPerSubject() ||
		s.Config.AllowRollup || s.Config.AllowTTL
	hasPosition := r.Deliveries > 0 || r.Pending == s.State.Messages // before its first delivery, a consumer may start anywhere
	if c.isFiltered() || mayHaveGaps || !hasPosition {
		return 0
	}

	// Record where the consumer is now. If the stream's start hasn't passed where the consumer was at the last poll,
	// nothing was skipped. Nor is it a loss if no stream limit can have removed the messages.
	r.nextSeq = max(c.Delivered.StreamSeq+1, s.State.FirstSeq)
	oldestMessageAt := last.MeasuredAt
	if last.PendingSnapshot != nil {
		oldestMessageAt = last.PendingSnapshot.FirstAt
	}
	if last.nextSeq == 0 || s.State.FirstSeq <= last.nextSeq || !s.hasAppliedRetention(oldestMessageAt, r.MeasuredAt) {
		return 0
	}

	// Any advance in position beyond the number of deliveries was skipped. That can't exceed the number of messages
	// that were removed.
	skipped := subOrZero(r.nextSeq-last.nextSeq, r.Deliveries-last.Deliveries)
	if skipped > 0 && r.PendingSnapshot != nil {
		r.PendingSnapshot = newPendingSnapshot(s, c) // so that countLostPending doesn't count them again
	}
	return min(skipped, s.State.FirstSeq-last.nextSeq)
}
