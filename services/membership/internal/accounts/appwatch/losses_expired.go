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

// countExpired returns how many messages the stream's limits have removed since the previous poll (last), after they
// were delivered but before they were acknowledged. It also sets r.Oldest for the next poll.
//
// The server doesn't report this. It treats a removed message as acknowledged, so a loss looks just like a success. To
// tell them apart, we follow the oldest unacknowledged message from poll to poll. If it stops being unacknowledged just
// as a limit reaches it, we count it as lost.
func (r *consumerRecord) countExpired(s *serverStream, c *serverConsumer, last *consumerRecord) (expired uint64) {
	if r.Unacked > 0 && s.hasLimits() {
		r.Oldest = r.locateOldestUnacked(s, c, last)
	}

	// A loss requires that a recent poll saw an overdue message, and that the start of the stream may have passed it
	// since. (Its exact sequence is unknown, but is at least MinSeq.)
	oldest := last.Oldest
	if oldest == nil || !oldest.IsOverdue || s.State.FirstSeq <= oldest.MinSeq ||
		r.MeasuredAt.Sub(last.MeasuredAt) > maxHistoryGap {
		return 0
	}

	// At least this many of the unacknowledged messages are gone. For example, 10 were unacknowledged up to sequence
	// 100, and the stream now starts at 97. Only 4 can be left, so 6 are gone.
	minRemoved := subOrZero(clampToUint(last.Unacked), s.maxStoredUpTo(oldest.LastDeliveredSeq))

	// Has the message stopped being unacknowledged, and by when? The ack floor usually shows that, but a message that
	// hit max_deliver can hold the floor back.
	hasLeftUnackedSet := r.AckFloor > last.AckFloor || minRemoved > 0
	leftNoLaterThan := r.MeasuredAt
	if r.Leader == last.Leader && r.LastAckAt.After(last.LastAckAt) {
		leftNoLaterThan = r.LastAckAt
	}

	switch {
	case !hasLeftUnackedSet:
		return 0 // it is still waiting
	case !oldest.hasAgedOut(s, leftNoLaterThan) && !oldest.wasEvicted(s):
		return 0 // no limit had reached it, so the application acknowledged it
	// That message is lost. But in this stream, acknowledging removes messages too. The others that are gone count only
	// if even the newest of them was close to max_age.
	case s.removesOnAck() && !s.isAboutToExpire(s.latestRemovedPublishTime(), leftNoLaterThan):
		return 1
	}
	return max(minRemoved, 1)
}

// locateOldestUnacked estimates which message is the consumer's oldest unacknowledged one, because the server doesn't
// report that. The result has a range for its stream sequence (MinSeq to MaxSeq), a time by which it was published, and
// whether it is overdue rather than just in flight. last is the record from the previous poll.
//
// The fields of c.AckFloor and c.Delivered used here are stream sequences. r.AckFloor and Deliveries are consumer
// sequences, which count deliveries.
func (r *consumerRecord) locateOldestUnacked(s *serverStream, c *serverConsumer, last *consumerRecord) *oldestUnacked {
	// Step 1: Start with the widest range. For example, the ack floor is 90, the last delivery 100, and 3 messages are
	// unacknowledged. The oldest is at least 91, and at most 98, because two more must follow it.
	oldest := &oldestUnacked{
		MinSeq:           max(c.AckFloor.StreamSeq+1, s.State.FirstSeq),
		MaxSeq:           subOrZero(c.Delivered.StreamSeq+1, clampToUint(r.Unacked)),
		PublishedBy:      s.State.LastTime,
		LastDeliveredSeq: c.Delivered.StreamSeq,
		StreamFirstSeq:   s.State.FirstSeq,
		StreamFirstAt:    s.State.FirstTime,
	}

	// Step 2: Compare with the previous poll. If the message had been delivered by then, it is either the same one that
	// was oldest then (the floor hasn't moved), or a later one. For the same one, the earlier bounds still hold.
	previous := last.Oldest
	wasDeliveredByLastPoll := previous != nil && r.AckFloor < last.Deliveries
	isSameMessage := wasDeliveredByLastPoll && r.AckFloor == last.AckFloor && previous.MaxSeq >= oldest.StreamFirstSeq
	isLaterMessage := wasDeliveredByLastPoll && r.AckFloor > last.AckFloor
	if isSameMessage {
		oldest.MaxSeq = min(oldest.MaxSeq, previous.MaxSeq)
		oldest.PublishedBy = previous.PublishedBy
	}
	// Step 3: In three cases, the message is known to be the very first of the range:
	//   - With explicit acks, the floor jumps to just below the next unacknowledged message (nats-server filestore.go,
	//     UpdateAcks).
	//   - Without a filter, the consumer skips nothing, so the message follows directly on a floor that has moved.
	//   - Every message in the stream is still to be processed by this consumer.
	hasFloorJumpedToIt := isLaterMessage && c.Config.AckPolicy == "explicit"
	isRightAfterFloor := !c.isFiltered() && r.AckFloor > last.AckFloor
	isWholeStreamBacklog := r.backlog() >= s.State.Messages
	if hasFloorJumpedToIt || isRightAfterFloor || isWholeStreamBacklog {
		oldest.MaxSeq = oldest.MinSeq
	}

	// Step 4: The message is overdue if it has been waiting since the previous poll.
	oldest.IsOverdue = isSameMessage || isLaterMessage
	if oldest.isFirstInStream() {
		oldest.PublishedBy = oldest.StreamFirstAt
		// A stream may keep its messages too briefly for two polls to see the same one. So a message at the very start
		// of the stream is overdue in two more cases. Either it has used up half of max_age. Or the stream is full,
		// several messages are unacknowledged, and the oldest was at the start in the previous poll too.
		isHalfExpired := s.Config.MaxAge > 0 && r.MeasuredAt.Sub(oldest.StreamFirstAt) > s.Config.MaxAge/2
		isAlwaysNextToBeEvicted := previous != nil && previous.isFirstInStream() && r.Unacked > 1 && s.isAtLimit()
		oldest.IsOverdue = oldest.IsOverdue || isHalfExpired || isAlwaysNextToBeEvicted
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
	isRemovedAsOld := !s.removesOnAck() || s.isAboutToExpire(s.latestRemovedPublishTime(), ackedBy)
	isConfirmed := s.State.FirstSeq > o.MaxSeq && isRemovedAsOld
	return isConfirmed || s.isAboutToExpire(o.PublishedBy, ackedBy)
}

// wasEvicted guesses whether stream s has discarded message o to stay within max_msgs or max_bytes. o was a consumer's
// oldest unacknowledged message at the previous poll. The answer is yes if all of these are true:
//   - The stream is discarding old messages to make room.
//   - An acknowledgement is not the likely reason why o is gone.
//   - The start of the stream has passed o, or is about to.
func (o *oldestUnacked) wasEvicted(s *serverStream) bool {
	// In a work queue or interest stream, acknowledging removes a message too. Assume that this happened, unless the
	// stream is full. With gaps (NumDeleted), 95% counts as full: the stream may have filled up between polls, and
	// shrunk again as other consumers finished their messages.
	const nearLimitPercent = 95
	isNearLimit := s.State.NumDeleted > 0 && s.percentFull() >= nearLimitPercent
	mayBeAcked := s.removesOnAck() && !s.isAtLimit() && !isNearLimit

	// We know only that o's sequence is at most MaxSeq, so allow one more poll's worth of movement. For example, if the
	// start of the stream has moved from 100 to 130, compare with 160.
	projectedFirstSeq := s.State.FirstSeq + subOrZero(s.State.FirstSeq, o.StreamFirstSeq)
	return s.isEvicting() && !mayBeAcked && projectedFirstSeq > o.MaxSeq
}
