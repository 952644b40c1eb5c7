package appwatch

import "time"

// When retention removes a delivered message, the server acknowledges it itself (nats-server consumer.go,
// decStreamPending). Only the timing distinguishes that from an application's acknowledgement: the message had been
// waiting, and was acknowledged just when a limit reached it.

// oldestUnacked describes a consumer's oldest unacknowledged message at one poll.
type oldestUnacked struct {
	// The message's stream sequence is between MinSeq and MaxSeq. It directly follows the ack floor, unless a filter
	// has skipped messages in between.
	MinSeq      uint64    `json:"min_seq"`
	MaxSeq      uint64    `json:"max_seq"`
	PublishedBy time.Time `json:"published_by"`
	IsOverdue   bool      `json:"overdue,omitzero"` // it has been waiting, and isn't merely in flight

	LastDeliveredSeq uint64    `json:"newest_seq"`
	StreamFirstSeq   uint64    `json:"first_seq"`
	StreamFirstAt    time.Time `json:"first_at"`
}

// countExpired returns how many delivered but unacknowledged messages the stream's limits have removed since the
// previous poll (last). It also sets r.Oldest for the next poll.
func (r *consumerRecord) countExpired(s *serverStream, c *serverConsumer, last *consumerRecord) (expired uint64) {
	if r.Unacked > 0 && s.hasLimits() {
		r.Oldest = r.locateOldestUnacked(s, c, last)
	}

	// There can only be a loss if a message was overdue at a recent poll, and the start of the stream has since moved
	// past its lowest possible sequence.
	oldest := last.Oldest
	if oldest == nil || !oldest.IsOverdue || s.State.FirstSeq <= oldest.MinSeq ||
		r.MeasuredAt.Sub(last.MeasuredAt) > maxHistoryGap {
		return 0
	}

	// The server acknowledges the messages that it removes, so a loss looks like an acknowledgement. Find out whether
	// and when there was one. removed is how many of the unacknowledged messages must be gone, because the stream no
	// longer has room for them below the last delivery.
	removed := subOrZero(clampToUint(last.Unacked), s.maxStoredUpTo(oldest.LastDeliveredSeq))
	wasAcked := r.AckFloor > last.AckFloor || removed > 0 // a message that hit max_deliver can block the ack floor
	ackedBy := r.MeasuredAt
	if r.Leader == last.Leader && r.LastAckAt.After(last.LastAckAt) {
		ackedBy = r.LastAckAt
	}

	switch {
	case !wasAcked:
		return 0
	case !oldest.hasAgedOut(s, ackedBy) && !oldest.wasEvicted(s):
		return 0 // no limit had reached the message, so the application acknowledged it
	case s.removesOnAck() && !s.isAboutToExpire(s.removedPublishedBy(), ackedBy):
		return 1 // the other removed messages may have been acknowledged normally
	}
	return max(removed, 1)
}

// locateOldestUnacked estimates the stream sequence and publish time of the consumer's oldest unacknowledged message,
// which the server doesn't report. It narrows the estimate with last, the record from the previous poll.
func (r *consumerRecord) locateOldestUnacked(s *serverStream, c *serverConsumer, last *consumerRecord) *oldestUnacked {
	// The message lies between the ack floor and the point that leaves room for all unacknowledged messages up to the
	// last delivery.
	oldest := &oldestUnacked{
		MinSeq:           max(c.AckFloor.StreamSeq+1, s.State.FirstSeq),
		MaxSeq:           subOrZero(c.Delivered.StreamSeq+1, clampToUint(r.Unacked)),
		PublishedBy:      s.State.LastTime,
		LastDeliveredSeq: c.Delivered.StreamSeq,
		StreamFirstSeq:   s.State.FirstSeq,
		StreamFirstAt:    s.State.FirstTime,
	}

	// If the message had already been delivered at the previous poll, it is either the one that was oldest then, or a
	// later one. r.AckFloor and last.Deliveries are both consumer sequences.
	previous := last.Oldest
	wasDelivered := previous != nil && r.AckFloor < last.Deliveries
	isSameMessage := wasDelivered && r.AckFloor == last.AckFloor && previous.MaxSeq >= oldest.StreamFirstSeq
	isLaterMessage := wasDelivered && r.AckFloor > last.AckFloor
	if isSameMessage {
		oldest.MaxSeq = min(oldest.MaxSeq, previous.MaxSeq)
		oldest.PublishedBy = previous.PublishedBy
	}
	// In these cases the exact sequence is known. With explicit acks, the floor jumps up to the next unacknowledged
	// message if there is one (nats-server filestore.go, UpdateAcks).
	hasFloorJumped := isLaterMessage && c.Config.AckPolicy == "explicit"
	isRightAfterFloor := !c.isFiltered() && r.AckFloor > last.AckFloor
	isWholeStreamBacklog := r.backlog() >= s.State.Messages
	if hasFloorJumped || isRightAfterFloor || isWholeStreamBacklog {
		oldest.MaxSeq = oldest.MinSeq
	}

	// A message that has been waiting since the previous poll is overdue, and not merely in flight.
	oldest.IsOverdue = isSameMessage || isLaterMessage
	if oldest.isFirstInStream() {
		oldest.PublishedBy = oldest.StreamFirstAt
		// A stream may keep its messages too briefly for two polls to see the same one, so look for other signs that
		// the message is overdue.
		isHalfExpired := s.Config.MaxAge > 0 && r.MeasuredAt.Sub(oldest.StreamFirstAt) > s.Config.MaxAge/2
		staysFirst := previous != nil && previous.isFirstInStream() && r.Unacked > 1 && s.isAtLimit()
		oldest.IsOverdue = oldest.IsOverdue || isHalfExpired || staysFirst
	}
	return oldest
}

// isFirstInStream reports whether the message is the next one that retention will remove.
func (o *oldestUnacked) isFirstInStream() bool { return o.MaxSeq <= o.StreamFirstSeq }

// hasAgedOut reports whether max_age appears to have removed the message, given that it was acknowledged by ackedBy.
func (o *oldestUnacked) hasAgedOut(s *serverStream, ackedBy time.Time) bool {
	if !s.hasAppliedMaxAge(o.StreamFirstAt, ackedBy) {
		return false
	}
	isRemovedAsOld := !s.removesOnAck() || s.isAboutToExpire(s.removedPublishedBy(), ackedBy)
	isConfirmed := s.State.FirstSeq > o.MaxSeq && isRemovedAsOld
	return isConfirmed || s.isAboutToExpire(o.PublishedBy, ackedBy)
}

// wasEvicted reports whether the stream s appears to have discarded o, a consumer's oldest unacknowledged message at
// the previous poll, to stay within max_msgs or max_bytes.
func (o *oldestUnacked) wasEvicted(s *serverStream) bool {
	// In a stream that removes messages on ack, the message may simply have been acknowledged, unless the stream is at
	// or near its limit. Near is enough, because messages for other consumers can evict old ones and then be removed
	// themselves, so that no poll finds the stream completely full.
	const nearLimitPercent = 95
	isNearLimit := s.State.NumDeleted > 0 && s.percentFull() >= nearLimitPercent
	mayBeAcked := s.removesOnAck() && !s.isAtLimit() && !isNearLimit

	// Project where the stream will start at the next poll, if it keeps removing messages at the same rate. MaxSeq is
	// the highest sequence that the message can have.
	projectedFirstSeq := s.State.FirstSeq + subOrZero(s.State.FirstSeq, o.StreamFirstSeq)
	return s.isEvicting() && !mayBeAcked && projectedFirstSeq > o.MaxSeq
}
