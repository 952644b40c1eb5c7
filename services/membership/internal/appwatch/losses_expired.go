package appwatch

import "time"

// When retention removes a delivered message, the server acknowledges it itself (nats-server consumer.go, decStreamPending). Only the
// moment tells that from a program's acknowledgement: the message had waited, and was settled just when a limit reached it.

// oldest describes a consumer's oldest unacknowledged message at one reading.
type oldest struct {
	// The ack floor stands right before the message, unless a filter has skipped others in between.
	MinSeq      uint64    `json:"min_seq"`
	MaxSeq      uint64    `json:"max_seq"`
	PublishedBy time.Time `json:"published_by"`
	IsOverdue   bool      `json:"overdue,omitzero"` // it is not merely on its way

	NewestSeq uint64    `json:"newest_seq"` // of the delivered messages
	FirstSeq  uint64    `json:"first_seq"`  // of the stream, as is FirstAt
	FirstAt   time.Time `json:"first_at"`
}

// followOldest sets r.Oldest, and returns how many unacknowledged messages retention has removed.
func (r *consumerRecord) followOldest(s *serverStream, c *serverConsumer, last *consumerRecord) (expired uint64) {
	if r.Unacked > 0 && s.hasLimits() {
		r.Oldest = r.locateOldest(s, c, last)
	}
	o := last.Oldest
	if o == nil || !o.IsOverdue || s.State.FirstSeq <= o.MinSeq || r.MeasuredAt.Sub(last.MeasuredAt) > maxHistoryGap {
		return 0
	}
	gone := excess(unsigned(last.Unacked), s.countHeldUpTo(o.NewestSeq))
	isSettled := r.AckFloor > last.AckFloor || gone > 0 // a message that was given up can hold the ack floor
	settledBy := r.MeasuredAt
	if r.Leader == last.Leader && r.LastAckAt.After(last.LastAckAt) {
		settledBy = r.LastAckAt
	}
	switch {
	case !isSettled:
		return 0
	case !o.hasAgedOut(s, settledBy) && !o.isPushedOut(s):
		return 0
	case s.isRemovingAcked() && !s.isAboutToExpire(s.removedUpTo(), settledBy): // the others may have been acknowledged
		return 1
	}
	return max(gone, 1)
}

func (r *consumerRecord) locateOldest(s *serverStream, c *serverConsumer, last *consumerRecord) *oldest {
	o := &oldest{
		MinSeq:      max(c.AckFloor.StreamSeq+1, s.State.FirstSeq),
		MaxSeq:      excess(c.Delivered.StreamSeq+1, unsigned(r.Unacked)),
		PublishedBy: s.State.LastTime,
		NewestSeq:   c.Delivered.StreamSeq,
		FirstSeq:    s.State.FirstSeq,
		FirstAt:     s.State.FirstTime,
	}
	before := last.Oldest
	wasDelivered := before != nil && r.AckFloor < last.Deliveries
	isSame := wasDelivered && r.AckFloor == last.AckFloor && before.MaxSeq >= o.FirstSeq
	isNext := wasDelivered && r.AckFloor > last.AckFloor
	if isSame {
		o.MaxSeq = min(o.MaxSeq, before.MaxSeq)
		o.PublishedBy = before.PublishedBy
	}
	// The floor jumps up to the next unacknowledged message if there is one (nats-server filestore.go, UpdateAcks).
	hasFloorJumped := isNext && c.Config.AckPolicy == "explicit"
	isRightAfterFloor := !c.isFiltered() && r.AckFloor > last.AckFloor
	isAllThereIs := r.backlog() >= s.State.Messages
	if hasFloorJumped || isRightAfterFloor || isAllThereIs {
		o.MaxSeq = o.MinSeq
	}
	o.IsOverdue = isSame || isNext
	if o.isFirst() {
		o.PublishedBy = o.FirstAt
		// A stream may keep its messages too briefly for two readings to see the same one.
		isHalfExpired := s.Config.MaxAge > 0 && r.MeasuredAt.Sub(o.FirstAt) > s.Config.MaxAge/2
		staysFirst := before != nil && before.isFirst() && r.Unacked > 1 && s.isAtLimit()
		o.IsOverdue = o.IsOverdue || isHalfExpired || staysFirst
	}
	return o
}

// isFirst reports whether the message is the next that retention removes.
func (o *oldest) isFirst() bool { return o.MaxSeq <= o.FirstSeq }

func (o *oldest) hasAgedOut(s *serverStream, settledBy time.Time) bool {
	if !s.hasAppliedMaxAge(o.FirstAt, settledBy) {
		return false
	}
	isRemovedAsOld := !s.isRemovingAcked() || s.isAboutToExpire(s.removedUpTo(), settledBy)
	isProven := s.State.FirstSeq > o.MaxSeq && isRemovedAsOld
	return isProven || s.isAboutToExpire(o.PublishedBy, settledBy)
}

func (o *oldest) isPushedOut(s *serverStream) bool {
	// The messages of other consumers push out old ones and then leave, so that no reading finds the stream quite full.
	const touchingPercent = 95
	isTouchingLimit := s.State.NumDeleted > 0 && s.percentFull() >= touchingPercent
	mayBeAcked := s.isRemovingAcked() && !s.isAtLimit() && !isTouchingLimit
	firstAtNextReading := s.State.FirstSeq + excess(s.State.FirstSeq, o.FirstSeq)
	return s.isPushingOut() && !mayBeAcked && firstAtNextReading > o.MaxSeq
}
