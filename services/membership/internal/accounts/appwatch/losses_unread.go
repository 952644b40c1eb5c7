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

// countLostFromSnapshot returns how many messages the stream's limits have removed before consumer c received them.
//
// It works with a snapshot of the consumer's pending messages, such as "50 messages, up to sequence 200". At later
// polls, any of those 50 that are neither delivered nor still stored are missing. last is the record of the previous
// poll, with its snapshot. r.PendingSnapshot is set to the one for the next poll: the same if it is still useful, a new
// one otherwise, or nil if nothing is pending.
func (r *consumerRecord) countLostFromSnapshot(s *serverStream, c *serverConsumer, last *consumerRecord) (lost uint64) {
	if snapshot := last.PendingSnapshot; snapshot != nil {
		missing := snapshot.countMissing(s, c)

		// Missing messages are lost only if max_age or a size limit can explain them. Otherwise somebody removed them
		// on purpose.
		if missing > 0 && s.mayHaveHitLimit(snapshot.FirstAt, r.MeasuredAt) {
			lost = missing
		}

		// The snapshot is used up once it has revealed missing messages, or all its messages were delivered or removed.
		isSnapshotUsedUp := missing > 0 || c.Delivered.StreamSeq >= snapshot.LastSeq || s.State.FirstSeq > snapshot.LastSeq
		// Pending plus delivered messages can't normally fall. If they have, some were deleted individually or the
		// filter has changed, and the snapshot no longer applies.
		isSnapshotInvalid := r.Pending+r.Deliveries < snapshot.Count+snapshot.Deliveries
		if r.Pending > 0 && !isSnapshotUsedUp && !isSnapshotInvalid {
			r.PendingSnapshot = snapshot
		}
	}

	// Take a new snapshot if the old one wasn't kept.
	if r.Pending > 0 && r.PendingSnapshot == nil {
		r.PendingSnapshot = newPendingSnapshot(s, c)
	}
	return lost
}

func newPendingSnapshot(s *serverStream, c *serverConsumer) *pendingSnapshot {
	return &pendingSnapshot{c.Pending, s.State.FirstSeq, s.State.FirstTime, s.State.LastSeq, c.Delivered.Deliveries, c.Unacked}
}

// countMissing returns how many of the messages in snapshot p have left stream s without being delivered to consumer c.
// For example, 50 were pending at the snapshot, 10 have been delivered since, and at most 25 are still stored. Then at
// least 15 are missing.
func (p *pendingSnapshot) countMissing(s *serverStream, c *serverConsumer) uint64 {
	if s.State.FirstSeq <= p.FirstSeq {
		return 0 // nothing has been removed from the start of the stream
	}

	maxStillStored := s.maxStoredUpTo(p.LastSeq)
	delivered := subOrZero(c.Delivered.Deliveries, p.Deliveries)
	// With a filter, most of the stored messages may be for other consumers, so c.Pending can be a tighter bound. Use
	// it only if both of these are true:
	//   - Nothing is being delivered. A message leaves c.Pending slightly before it counts as a delivery, and would
	//     look missing in between.
	//   - The start of the stream has passed the consumer's next message. Otherwise removals at the start can't be why
	//     c.Pending fell.
	isIdle := delivered == 0 && c.Unacked <= p.Unacked
	if isIdle && s.State.FirstSeq > c.Delivered.StreamSeq+1 {
		maxStillStored = min(maxStillStored, c.Pending)
	}
	return subOrZero(p.Count, delivered+maxStillStored)
}

// countSkipped returns how many messages a consumer has skipped since the previous poll (last), because the stream's
// limits removed them first. For example, if its position has advanced by 100 sequence numbers with only 60 deliveries,
// it skipped 40. That includes messages that came and went between the polls.
//
// It saves the position in r.nextSeq for the next poll. It must run after r.PendingSnapshot has been set.
func (r *consumerRecord) countSkipped(s *serverStream, c *serverConsumer, last *consumerRecord) (lost uint64) {
	// This works only if the consumer should receive every sequence number.
	mayHaveGaps := s.State.NumDeleted > 0 || s.Mirror != nil || s.replacesPerSubject() ||
		s.Config.AllowRollup || s.Config.AllowTTL

	// A consumer that has had no delivery may start anywhere, unless all of the stream's messages are pending for it.
	isPositionKnown := r.Deliveries > 0 || r.Pending == s.State.Messages
	if c.isFiltered() || mayHaveGaps || !isPositionKnown {
		return 0
	}

	// Record the sequence that the consumer gets next.
	r.nextSeq = max(c.Delivered.StreamSeq+1, s.State.FirstSeq)

	// Find how old the skipped messages can be, to see whether max_age can have removed them. If nothing was pending at
	// the previous poll, they were published after it.
	oldestMessageAt := last.MeasuredAt
	if last.PendingSnapshot != nil {
		oldestMessageAt = last.PendingSnapshot.FirstAt
	}
	if last.nextSeq == 0 || // there is no earlier position to compare with
		s.State.FirstSeq <= last.nextSeq || // the message that was next then is still stored
		!s.mayHaveHitLimit(oldestMessageAt, r.MeasuredAt) { // no limit explains it, so they were removed on purpose
		return 0
	}

	// The advance that deliveries don't explain was skipped. It can't exceed the number of messages removed.
	skipped := subOrZero(r.nextSeq-last.nextSeq, r.Deliveries-last.Deliveries)
	if skipped > 0 && r.PendingSnapshot != nil {
		// The snapshot of pending messages is the other way of detecting such losses. Renew it, or it would report the
		// same ones at a later poll.
		r.PendingSnapshot = newPendingSnapshot(s, c)
	}
	return min(skipped, s.State.FirstSeq-last.nextSeq)
}
