package appwatch

// A message that reaches max_deliver leaves both counts of the backlog (nats-server consumer.go, hasMaxDeliveries). It leaves two
// traces: it counts as redelivered for as long as the stream has it, unless max_deliver is 1, and the ack floor stays below it
// until the next acknowledgement.

// abandoned describes the given-up messages that are counted already, or are from before the nodes watched.
type abandoned struct {
	Held       uint64 `json:"held,omitzero"`        // at most so many are still in the stream
	NewestSeq  uint64 `json:"newest_seq,omitzero"`  // none has a higher sequence number
	Deliveries uint64 `json:"deliveries,omitzero"`  // none was delivered later
	AckedUpTo  uint64 `json:"acked_up_to,omitzero"` // with max_deliver 1: no later delivery is acknowledged
}

// followAbandoned sets r.Abandoned, and returns how many more messages the consumer has given up.
func (r *consumerRecord) followAbandoned(s *serverStream, c *serverConsumer, last *consumerRecord) (givenUp uint64) {
	if !c.mayGiveUp() || r.Deliveries == 0 {
		return 0
	}
	redelivered := unsigned(r.Redelivered)
	a := &abandoned{}
	r.Abandoned = a
	isWatched := !last.MeasuredAt.IsZero() || r.MeasuredAt.Sub(r.CreatedAt) < maxReadInterval
	switch {
	case last.Abandoned != nil:
		*a = *last.Abandoned
	case !isWatched || last.Deliveries > 0: // a restart or an upgrade must not report what happened long ago
		*a = abandoned{Held: redelivered, NewestSeq: c.Delivered.StreamSeq, Deliveries: r.Deliveries}
		return 0
	}
	a.Held = min(a.Held, redelivered, s.countHeldUpTo(a.NewestSeq))
	givenUp = excess(redelivered, unsigned(r.Unacked)+a.Held)
	// The floor moves only when the replicas have an acknowledgement, so it gets the time of one reading.
	isFloorLeftBehind := last.Unacked == 0 && max(r.AckFloor, a.Deliveries) < last.Deliveries
	if isFloorLeftBehind || r.hasOutlivedOldest(s, last, a) {
		givenUp = max(givenUp, 1)
	}
	if c.Config.MaxDeliver == 1 {
		return r.countSingleAttempts(a, last, givenUp)
	}
	if givenUp > 0 {
		*a = abandoned{Held: a.Held + givenUp, NewestSeq: c.Delivered.StreamSeq, Deliveries: r.Deliveries}
	}
	return givenUp
}

// hasOutlivedOldest reports whether the stream has removed the oldest unacknowledged message without moving the ack floor, so that it
// must have been given up. That shows losses which leave the stream before they outnumber the unacknowledged messages. A busy
// consumer's floor stays behind from then on, so it proves more of them only while most messages are redelivered.
func (r *consumerRecord) hasOutlivedOldest(s *serverStream, last *consumerRecord, a *abandoned) bool {
	o := last.Oldest
	if o == nil || !o.IsOverdue || s.State.FirstSeq <= o.MaxSeq || r.AckFloor != last.AckFloor || r.Expired > last.Expired {
		return false
	}
	isFirst := a.Deliveries <= r.AckFloor
	isUncounted := o.MaxSeq > a.NewestSeq
	isMostlyRedelivered := r.Unacked > 1 && 2*r.Redelivered >= r.Unacked && 2*last.Redelivered >= last.Unacked
	return isFirst || (isUncounted && isMostlyRedelivered)
}

// countSingleAttempts returns how many messages a consumer with max_deliver 1 has given up, which are at least atLeast. Each
// delivery is another message, so those since the last acknowledgement are either unacknowledged or given up.
func (r *consumerRecord) countSingleAttempts(a *abandoned, last *consumerRecord, atLeast uint64) uint64 {
	hasNewLeader := last.Leader != "" && r.Leader != last.Leader // each server has its own times
	if hasNewLeader || r.AckFloor > last.AckFloor || !r.LastAckAt.Equal(last.LastAckAt) {
		a.AckedUpTo = r.Deliveries
	}
	settled := excess(r.Deliveries, unsigned(r.Unacked))
	givenUp := max(atLeast, excess(settled, max(a.AckedUpTo, a.Deliveries)))
	if givenUp > 0 {
		a.Deliveries = settled
	}
	return givenUp
}
