package appwatch

import "time"

// A consumer can stall in two ways: its applications are gone, or they keep receiving the same messages and finish
// none. An application that delays its jobs does neither, and one with a long job is allowed its ack wait.

// inactivity is a period in which a consumer has had messages, but no sign of an application.
type inactivity struct {
	Since time.Time `json:"since"`
}

// retryPeriod is a period in which a consumer has kept redelivering messages, and none was finished.
type retryPeriod struct {
	Since  time.Time `json:"since"`
	LastAt time.Time `json:"last_at"`
}

// updateStall sets r.StalledSince if the consumer is stuck. The caller has checked that it has a backlog. c is the
// consumer as the server reports it, and last is its record from the previous poll.
//
// A consumer is stuck if one of these has lasted for a whole grace period:
//   - No application shows any activity. r.Wait tracks that period of inactivity.
//   - Messages are redelivered again and again, but none is finished. r.Retries tracks that.
func (r *consumerRecord) updateStall(c *serverConsumer, last *consumerRecord) {
	// Restart the inactivity period at any sign of an application. A consumer without history counts as progressing.
	hasProgressed := last.Wait.Since.IsZero() || r.hasFinishedSince(last)
	r.Wait = last.Wait
	if hasProgressed || r.Deliveries != last.Deliveries || r.hasSentProgressOrNakSince(last) || r.isAskingForMoreInVain() {
		r.Wait = inactivity{Since: r.MeasuredAt}
	}

	// The application can declare in the consumer's metadata (AppIntent) how long messages may wait. If it holds a
	// message, also allow it the full ack wait.
	gracePeriod := declaredGracePeriod(r.AppIntent)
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

// isAskingForMoreInVain reports whether an application is asking for messages, but the server has none to deliver yet.
func (r *consumerRecord) isAskingForMoreInVain() bool {
	isAtUnackedLimit := r.MaxUnacked > 0 && r.Unacked >= r.MaxUnacked
	return r.Connected && (r.Pending == 0 || isAtUnackedLimit)
}

// nextRetryPeriod tracks a streak of fruitless redeliveries, as when an application crashes on the same message again
// and again. The caller has checked that no message was finished since the previous poll (last). The result is the
// updated streak, or nil if there is none.
func (r *consumerRecord) nextRetryPeriod(last *consumerRecord, gracePeriod time.Duration) *retryPeriod {
	streak := last.Retries

	// The streak ends if the last redelivery was more than twice gracePeriod ago. The application has then postponed
	// the messages.
	if streak != nil && r.MeasuredAt.Sub(streak.LastAt)/2 > gracePeriod {
		streak = nil
	}
	// Find out whether there was a redelivery since the previous poll. Deliveries counts all attempts. Nothing was
	// finished, so each first attempt has raised Unacked by one, and the rest were repeats. For example, 5 more
	// deliveries and 2 more unacknowledged messages mean 3 repeats. As a cross-check, the server must list some message
	// as redelivered.
	firstDeliveries := clampToUint(r.Unacked - last.Unacked)
	hasRedelivered := r.Redelivered > 0 && subOrZero(r.Deliveries, last.Deliveries) > firstDeliveries
	switch {
	case !hasRedelivered:
		return streak // the streak neither grows nor ends, because the next attempt may just not be due yet
	case streak == nil:
		// Start a streak. Date it back by one regular poll interval, even if the previous poll was longer ago, so that
		// a single redelivery can't count as a stall.
		return &retryPeriod{Since: r.MeasuredAt.Add(-pollInterval), LastAt: r.MeasuredAt}
	}
	return &retryPeriod{Since: streak.Since, LastAt: r.MeasuredAt}
}

// hasFinishedSince reports whether an application has acknowledged a message since the previous poll (last).
func (r *consumerRecord) hasFinishedSince(last *consumerRecord) bool {
	// When the stream removes a message that is unacknowledged or given up, the server acknowledges it itself.
	hasOnlyForgotten := r.Redelivered < last.Redelivered && r.Unacked == last.Unacked
	isAckByServer := r.Deliveries == last.Deliveries && (r.Expired > last.Expired || hasOnlyForgotten)
	hasNewAck := r.Leader == last.Leader && r.LastAckAt.After(last.LastAckAt) // times from different servers aren't comparable
	return !isAckByServer && (r.AckFloor > last.AckFloor || hasNewAck)
}

// hasSentProgressOrNakSince reports whether an application has sent an in-progress ack or a delayed nak since the previous
// poll. For both, the server only updates the last delivery time. They show that an application is alive, but don't end
// a retry period.
func (r *consumerRecord) hasSentProgressOrNakSince(last *consumerRecord) bool {
	return r.Leader == last.Leader && r.LastDeliveryAt.After(last.LastDeliveryAt) && r.GivenUp == last.GivenUp
}
