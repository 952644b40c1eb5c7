package appwatch

import "time"

// A consumer stalls in two ways: its programs are gone, or they get the same messages again and again and finish none. A program
// that delays its jobs does neither, and one with a long job has its ack wait.

// wait is a time in which a consumer has had messages, and no sign of a program.
type wait struct {
	Since      time.Time `json:"since"`
	Deliveries uint64    `json:"deliveries,omitzero"` // at its beginning; only nodes of level 10's first release read it
}

// retries is a time in which a consumer has kept redelivering messages, and has finished none.
type retries struct {
	Since  time.Time `json:"since"`
	LastAt time.Time `json:"last_at"`
}

// followStall sets r.Wait, r.Retries and r.StalledSince.
func (r *consumerRecord) followStall(c *serverConsumer, last *consumerRecord) {
	hasProgressed := last.Wait.Since.IsZero() || r.hasFinishedSince(last)
	r.Wait = last.Wait
	if hasProgressed || r.Deliveries != last.Deliveries || r.hasAnsweredSince(last) || r.isWaitingForServer() {
		r.Wait = wait{r.MeasuredAt, r.Deliveries}
	}
	patience := gracePeriodOf(r.AppIntent)
	if r.Unacked > 0 {
		patience = max(patience, c.Config.AckWait) // the server sets it to the first step of a backoff
	}
	if !hasProgressed {
		r.Retries = r.followRetries(last, patience)
	}
	switch {
	case r.Retries != nil && r.Retries.LastAt.Sub(r.Retries.Since) >= patience:
		r.StalledSince = r.Retries.Since
	case r.MeasuredAt.Sub(r.Wait.Since) >= patience:
		r.StalledSince = r.Wait.Since
	}
}

// isWaitingForServer reports whether a program asks for messages, and the server has none that are due.
func (r *consumerRecord) isWaitingForServer() bool {
	isAtUnackedLimit := r.MaxUnacked > 0 && r.Unacked >= r.MaxUnacked
	return r.Connected && (r.Pending == 0 || isAtUnackedLimit)
}

func (r *consumerRecord) followRetries(last *consumerRecord, patience time.Duration) *retries {
	run := last.Retries
	if run != nil && r.MeasuredAt.Sub(run.LastAt)/2 > patience { // the messages were put off
		run = nil
	}
	// Since nothing was finished, each first delivery has added to the unacknowledged messages.
	firstDeliveries := clampToUint(r.Unacked - last.Unacked)
	hasRedelivered := r.Redelivered > 0 && subOrZero(r.Deliveries, last.Deliveries) > firstDeliveries
	switch {
	case !hasRedelivered:
		return run
	case run == nil: // however long ago the last reading is, one redelivery is no stall
		return &retries{Since: r.MeasuredAt.Add(-pollInterval), LastAt: r.MeasuredAt}
	}
	return &retries{Since: run.Since, LastAt: r.MeasuredAt}
}

// hasFinishedSince reports whether a program has finished a message.
func (r *consumerRecord) hasFinishedSince(last *consumerRecord) bool {
	// When the stream removes a message that is unacknowledged or given up, the server acknowledges it itself.
	hasOnlyForgotten := r.Redelivered < last.Redelivered && r.Unacked == last.Unacked
	isServersAck := r.Deliveries == last.Deliveries && (r.Expired > last.Expired || hasOnlyForgotten)
	hasNewAck := r.Leader == last.Leader && r.LastAckAt.After(last.LastAckAt) // each server has its own times
	return !isServersAck && (r.AckFloor > last.AckFloor || hasNewAck)
}

// hasAnsweredSince reports whether a program has said "in progress", or has refused a message with a delay. For both the server only
// updates the time of the last delivery. So that shows a program, and does not end its retries.
func (r *consumerRecord) hasAnsweredSince(last *consumerRecord) bool {
	return r.Leader == last.Leader && r.LastDeliveryAt.After(last.LastDeliveryAt) && r.GivenUp == last.GivenUp
}
