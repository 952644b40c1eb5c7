package appwatch

// A consumer gives up on a message that reaches max_deliver. The message is then neither pending nor unacknowledged
// (nats-server consumer.go, hasMaxDeliveries), but it leaves two traces. It counts as redelivered while the stream has
// it, unless max_deliver is 1, and the ack floor stays below it until the next acknowledgement.

// knownGiveUps describes the given-up messages that have already been counted, or that predate monitoring.
type knownGiveUps struct {
	MaxStored  uint64 `json:"held,omitzero"`        // at most this many are still in the stream
	NewestSeq  uint64 `json:"newest_seq,omitzero"`  // none has a higher stream sequence
	Deliveries uint64 `json:"deliveries,omitzero"`  // none has a higher consumer sequence
	AckedUpTo  uint64 `json:"acked_up_to,omitzero"` // with max_deliver 1: no later delivery is acknowledged
}

// countGivenUp returns how many messages have reached the consumer's max_deliver since the previous poll (last). The
// result is a lower bound. It also sets r.KnownGiveUps, so that the next poll doesn't count them again.
func (r *consumerRecord) countGivenUp(s *serverStream, c *serverConsumer, last *consumerRecord) (givenUp uint64) {
	if !c.hasMaxDeliver() || r.Deliveries == 0 {
		return 0
	}

	redelivered := clampToUint(r.Redelivered)
	known := &knownGiveUps{}
	r.KnownGiveUps = known

	// The consumer is monitored if it was polled before, or is so new that no poll was missed.
	isMonitored := !last.MeasuredAt.IsZero() || r.MeasuredAt.Sub(r.CreatedAt) < maxPollInterval
	switch {
	case last.KnownGiveUps != nil:
		*known = *last.KnownGiveUps
	// There is no count to continue from, and the consumer has a past. Only record a baseline, so that a restart or an
	// upgrade doesn't report old losses.
	case !isMonitored || last.Deliveries > 0:
		*known = knownGiveUps{MaxStored: redelivered, NewestSeq: c.Delivered.StreamSeq, Deliveries: r.Deliveries}
		return 0
	}

	// A given-up message counts as redelivered, but not as unacknowledged, for as long as the stream stores it.
	// Subtract those that are already counted: known.MaxStored is the most of them that can still be in the stream.
	known.MaxStored = min(known.MaxStored, redelivered, s.maxStoredUpTo(known.NewestSeq))
	givenUp = subOrZero(redelivered, clampToUint(r.Unacked)+known.MaxStored)
	// An ack floor that lags although nothing was unacknowledged also shows a given-up message. The floor moves only
	// once the replicas have the acknowledgement, so allow it one poll to catch up.
	isFloorLeftBehind := last.Unacked == 0 && max(r.AckFloor, known.Deliveries) < last.Deliveries
	if isFloorLeftBehind || r.wasOldestGivenUp(s, last, known) {
		givenUp = max(givenUp, 1)
	}

	if c.Config.MaxDeliver == 1 {
		return r.countSingleAttemptGiveUps(known, last, givenUp)
	}
	if givenUp > 0 {
		*known = knownGiveUps{MaxStored: known.MaxStored + givenUp, NewestSeq: c.Delivered.StreamSeq, Deliveries: r.Deliveries}
	}
	return givenUp
}

// wasOldestGivenUp reports whether the message that was the oldest unacknowledged one at the previous poll must have
// reached max_deliver, because the stream has removed it without moving the ack floor. This detects given-up messages
// that leave the stream too soon to show in the redelivery count.
func (r *consumerRecord) wasOldestGivenUp(s *serverStream, last *consumerRecord, known *knownGiveUps) bool {
	// The oldest message must have been overdue, and must have left the stream (MaxSeq is its highest possible
	// sequence). It must not have been acknowledged, which would have moved the ack floor, or been counted as expired.
	oldest := last.Oldest
	if oldest == nil || !oldest.IsOverdue || s.State.FirstSeq <= oldest.MaxSeq ||
		r.AckFloor != last.AckFloor || r.Expired > last.Expired {
		return false
	}

	// After the first give-up, a busy consumer's ack floor stays behind. From then on, it is evidence of further
	// give-ups only while most messages are being redelivered.
	isFirstGiveUp := known.Deliveries <= r.AckFloor
	isUncounted := oldest.MaxSeq > known.NewestSeq
	isMostlyRedelivered := r.Unacked > 1 && 2*r.Redelivered >= r.Unacked && 2*last.Redelivered >= last.Unacked
	return isFirstGiveUp || (isUncounted && isMostlyRedelivered)
}

// countSingleAttemptGiveUps returns how many more messages a consumer with max_deliver 1 has given up on, or atLeast if
// that is higher. It updates known so that they aren't counted again. last is the record from the previous poll.
func (r *consumerRecord) countSingleAttemptGiveUps(known *knownGiveUps, last *consumerRecord, atLeast uint64) uint64 {
	hasNewLeader := last.Leader != "" && r.Leader != last.Leader // ack times from different servers aren't comparable

	// After an acknowledgement, assume that it may have covered any delivery so far.
	if hasNewLeader || r.AckFloor > last.AckFloor || !r.LastAckAt.Equal(last.LastAckAt) {
		known.AckedUpTo = r.Deliveries
	}

	// Each delivery is a different message. The settled ones are no longer unacknowledged. Those that are neither
	// possibly acknowledged (AckedUpTo) nor already counted (Deliveries) must have been given up.
	settled := subOrZero(r.Deliveries, clampToUint(r.Unacked))
	givenUp := max(atLeast, subOrZero(settled, max(known.AckedUpTo, known.Deliveries)))
	if givenUp > 0 {
		known.Deliveries = settled
	}
	return givenUp
}
