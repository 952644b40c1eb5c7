package appwatch

// A consumer gives up on a message that reaches max_deliver. The message is then neither pending nor unacknowledged
// (nats-server consumer.go, hasMaxDeliveries), but it leaves two traces. It counts as redelivered while the stream has
// it, unless max_deliver is 1, and the ack floor stays below it until the next acknowledgement.

// knownGiveUps describes the given-up messages that have already been counted, or that predate monitoring.
type knownGiveUps struct {
	MaxStillStored uint64 `json:"held,omitzero"`        // at most this many are still in the stream
	NewestSeq      uint64 `json:"newest_seq,omitzero"`  // none has a higher stream sequence
	Deliveries     uint64 `json:"deliveries,omitzero"`  // none has a higher consumer sequence
	AckedUpTo      uint64 `json:"acked_up_to,omitzero"` // with max_deliver 1: no later delivery is acknowledged
}

// countGivenUp returns how many messages have reached the consumer's max_deliver since the previous poll (last). The
// result is a lower bound.
//
// The server has no counter for this. But a given-up message still counts as redelivered while the stream stores it,
// and no longer as unacknowledged. So with 5 redelivered and 2 unacknowledged messages, at least 3 were given up.
// r.KnownGiveUps describes those that were already counted, so that the next poll doesn't count them again.
func (r *consumerRecord) countGivenUp(s *serverStream, c *serverConsumer, last *consumerRecord) (givenUp uint64) {
	if !c.hasMaxDeliver() || r.Deliveries == 0 {
		return 0
	}

	redelivered := clampToUint(r.Redelivered)
	counted := &knownGiveUps{}
	r.KnownGiveUps = counted

	// Work out which give-ups were already counted. A consumer that is newer than one poll interval has been watched
	// from its start, even without a previous poll.
	isWatched := !last.MeasuredAt.IsZero() || r.MeasuredAt.Sub(r.CreatedAt) < maxPollInterval
	switch {
	case last.KnownGiveUps != nil: // the usual case: continue from the previous poll
		*counted = *last.KnownGiveUps
	// We have no count to continue from, but the consumer has a past: either we weren't watching it, or we were and it
	// already had deliveries. Treat all give-ups so far as counted, so that a restart or an upgrade doesn't report old
	// losses.
	case !isWatched || last.Deliveries > 0:
		*counted = knownGiveUps{MaxStillStored: redelivered, NewestSeq: c.Delivered.StreamSeq, Deliveries: r.Deliveries}
		return 0
	}

	// Apply the formula, and subtract the counted give-ups that may still be in the stream. Their number shrinks as the
	// stream removes old messages.
	counted.MaxStillStored = min(counted.MaxStillStored, redelivered, s.maxStoredUpTo(counted.NewestSeq))
	givenUp = subOrZero(redelivered, clampToUint(r.Unacked)+counted.MaxStillStored)
	// Two other signs each prove at least one give-up. The first is a stuck ack floor. Nothing was unacknowledged at
	// the previous poll, so the floor should have reached that poll's last delivery by now. (It moves only once the
	// replicas have the acknowledgement, so it gets one poll to catch up.) If it hasn't, and the counted give-ups don't
	// explain that, there is a new one. The second is an overdue message that has left the stream unacknowledged.
	isFloorStuck := last.Unacked == 0 && max(r.AckFloor, counted.Deliveries) < last.Deliveries
	if isFloorStuck || r.wasOldestGivenUp(s, last, counted) {
		givenUp = max(givenUp, 1)
	}

	// With max_deliver 1, nothing is ever redelivered, so another method adds to the count.
	if c.Config.MaxDeliver == 1 {
		return r.countSingleAttemptGiveUps(counted, last, givenUp)
	}

	// Mark the new give-ups as counted.
	if givenUp > 0 {
		*counted = knownGiveUps{MaxStillStored: counted.MaxStillStored + givenUp, NewestSeq: c.Delivered.StreamSeq, Deliveries: r.Deliveries}
	}
	return givenUp
}

// wasOldestGivenUp reports whether the consumer's oldest unacknowledged message, as of the previous poll (last), has
// reached max_deliver since. counted describes the give-ups that were already counted. This catches messages that leave
// the stream too soon to show in the redelivery count.
//
// The evidence is that the message has left the stream while the ack floor stood still. An acknowledgement would have
// moved the floor.
func (r *consumerRecord) wasOldestGivenUp(s *serverStream, last *consumerRecord, counted *knownGiveUps) bool {
	// Check that evidence.
	oldest := last.Oldest
	if oldest == nil || !oldest.IsOverdue || // no message was overdue
		s.State.FirstSeq <= oldest.MaxSeq || // it may still be in the stream
		r.AckFloor != last.AckFloor || // it was acknowledged
		r.Expired > last.Expired { // it was already counted as expired
		return false
	}

	// After a give-up, a busy consumer's floor stays behind, so it may be standing still because of an earlier one.
	// That is ruled out if the floor is past all the counted give-ups. counted.Deliveries is the highest consumer
	// sequence that they can have.
	isFloorReliable := counted.Deliveries <= r.AckFloor

	// Otherwise we need more: the message is newer than the counted ones, and at least half of the unacknowledged
	// messages were being redelivered at both polls.
	isUncounted := oldest.MaxSeq > counted.NewestSeq
	isMostlyRedelivered := r.Unacked > 1 && 2*r.Redelivered >= r.Unacked && 2*last.Redelivered >= last.Unacked
	return isFloorReliable || (isUncounted && isMostlyRedelivered)
}

// countSingleAttemptGiveUps returns how many messages a consumer with max_deliver 1 has given up on since the previous
// poll (last). The result is never below alreadyDetected, the number that the caller found by other means.
//
// Each message is delivered once, and then either acknowledged or given up. So if there are 10 deliveries, 2 are still
// unacknowledged, and the last ack came when there were 5, then messages 6 to 8 were given up. counted keeps two marks
// between polls, both in deliveries: up to AckedUpTo they may have been acknowledged, and up to Deliveries they have
// been counted.
func (r *consumerRecord) countSingleAttemptGiveUps(counted *knownGiveUps, last *consumerRecord, alreadyDetected uint64) uint64 {
	hasNewLeader := last.Leader != "" && r.Leader != last.Leader

	// If there was an ack, we can't tell for which message, so assume that it covered all deliveries so far. Assume the
	// same after a leader change, because ack times from different servers can't be compared.
	if hasNewLeader || r.AckFloor > last.AckFloor || !r.LastAckAt.Equal(last.LastAckAt) {
		counted.AckedUpTo = r.Deliveries
	}

	// Count the deliveries that are over, beyond both marks.
	noLongerUnacked := subOrZero(r.Deliveries, clampToUint(r.Unacked))
	givenUp := max(alreadyDetected, subOrZero(noLongerUnacked, max(counted.AckedUpTo, counted.Deliveries)))
	if givenUp > 0 {
		counted.Deliveries = noLongerUnacked
	}
	return givenUp
}
