package appwatch

import "time"

// A consumer can stall in two ways: its applications are gone, or they keep receiving the same messages and finish
// none. An application that delays its jobs does neither, and one with a long job is allowed its ack wait.

// inactivity is a period in which a consumer has had messages, but no sign of an application.
type inactivity struct {
	Since      time.Time `json:"since"`
	Deliveries uint64    `json:"deliveries,omitzero"` // at the start; read only by nodes of the first release with storage format level 10
}

// retryPeriod is a period in which a consumer has kept redelivering messages, and none was finished.
type retryPeriod struct {
	Since  time.Time `json:"since"`
	LastAt time.Time `json:"last_at"`
}

// updateStall sets r.StalledSince if a consumer with a backlog is stuck. That is the case if, for a whole grace period,
// no application has shown any activity (tracked in r.Wait), or the consumer has only redelivered messages (tracked in
// r.Retries). c is the consumer as the server reports it, and last is its record from the previous poll.
func (r *consumerRecord) updateStall(c *serverConsumer, last *consumerRecord) {
	// Restart the inactivity period at any sign of an application. A consumer without history counts as progressing.
	hasProgressed := last.Wait.Since.IsZero() || r.hasFinishedSince(last)
	r.Wait = last.Wait
	if hasProgressed || r.Deliveries != last.Deliveries || r.hasRespondedSince(last) || r.isWaitingForServer() {
		r.Wait = inactivity{r.MeasuredAt, r.Deliveries}
	}

	gracePeriod := gracePeriodOf(r.AppIntent)
	if r.Unacked > 0 {
		gracePeriod = max(gracePeriod, c.Config.AckWait) // with a backoff, the server sets AckWait to its first step
	}
	if !hasProgressed {
		r.Retries = r.nextRetryPeriod(last, gracePeriod)
	}

	switch {
	case r.Retries != nil && r.Retries.LastAt.Sub(r.Retries.Since) >= gracePeriod:
		r.StalledSince = r.Retries.Since
	case r.MeasuredAt.Sub(r.Wait.Since) >= gracePeriod:
		r.StalledSince = r.Wait.Since
	}
}

// isWaitingForServer reports whether an application is asking for messages, but the server has none to deliver yet.
func (r *consumerRecord) isWaitingForServer() bool {
	isAtUnackedLimit := r.MaxUnacked > 0 && r.Unacked >= r.MaxUnacked
	return r.Connected && (r.Pending == 0 || isAtUnackedLimit)
}

// nextRetryPeriod returns the period during which the consumer has only been redelivering messages, or nil if there is
// none. It assumes that no message has been finished since the previous poll (last).
func (r *consumerRecord) nextRetryPeriod(last *consumerRecord, gracePeriod time.Duration) *retryPeriod {
	period := last.Retries

	// A pause of more than two grace periods since the last redelivery means that the application postponed the
	// messages, so the period is over.
	if period != nil && r.MeasuredAt.Sub(period.LastAt)/2 > gracePeriod {
		period = nil
	}
	// Since nothing was finished, each first delivery has added an unacknowledged message. The rest were redeliveries.
	firstDeliveries := clampToUint(r.Unacked - last.Unacked)
	hasRedelivered := r.Redelivered > 0 && subOrZero(r.Deliveries, last.Deliveries) > firstDeliveries
	switch {
	case !hasRedelivered:
		return period
	case period == nil:
		// Backdate by only one interval, so that a single redelivery after a long gap between polls isn't a stall.
		return &retryPeriod{Since: r.MeasuredAt.Add(-pollInterval), LastAt: r.MeasuredAt}
	}
	return &retryPeriod{Since: period.Since, LastAt: r.MeasuredAt}
}

// hasFinishedSince reports whether an application has acknowledged a message since the previous poll (last).
func (r *consumerRecord) hasFinishedSince(last *consumerRecord) bool {
	// When the stream removes a message that is unacknowledged or given up, the server acknowledges it itself.
	hasOnlyForgotten := r.Redelivered < last.Redelivered && r.Unacked == last.Unacked
	isAckByServer := r.Deliveries == last.Deliveries && (r.Expired > last.Expired || hasOnlyForgotten)
	hasNewAck := r.Leader == last.Leader && r.LastAckAt.After(last.LastAckAt) // times from different servers aren't comparable
	return !isAckByServer && (r.AckFloor > last.AckFloor || hasNewAck)
}

// hasRespondedSince reports whether an application has sent an in-progress ack or a delayed nak since the previous
// poll. For both, the server only updates the last delivery time. They show that an application is alive, but don't end
// a retry period.
func (r *consumerRecord) hasRespondedSince(last *consumerRecord) bool {
	return r.Leader == last.Leader && r.LastDeliveryAt.After(last.LastDeliveryAt) && r.GivenUp == last.GivenUp
}
