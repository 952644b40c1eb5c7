package appwatch

import (
	"time"

	"unibus.internal/bus"
)

// Workers that fetch more than they can finish within the ack wait process each job several times, but eventually
// acknowledge it, and the server then forgets the redeliveries. However, only a first delivery advances a consumer's
// position, so any deliveries beyond that advance are repeats. This is a lower bound, because the position also passes
// messages that a filter excludes.

const (
	// minDeliveriesPerMessage allows an application to postpone each message once.
	minDeliveriesPerMessage = 3
	// A few bad messages, or a worker restart, reach neither of these thresholds.
	minRepeats  = 50
	minFinished = 10
	// A tally is reset after this many ack waits (or minutes, if longer), so that earlier good work doesn't hide
	// repeats.
	maxTallyWaits = 5
)

// updateRepeats detects a consumer that processes the same messages many times over, such as 1000 deliveries for 50
// messages. It adds up both numbers across polls, in a tally. It sets two fields of r:
//   - OngoingTally is the tally to continue at the next poll.
//   - Repeats is a tally that was bad enough to report.
//
// r is a new record, in which both start as nil. So returning without setting OngoingTally discards the tally of the
// previous poll (last).
func (r *consumerRecord) updateRepeats(c *serverConsumer, last *consumerRecord) {
	// An application that has declared that its messages may wait a long time may be postponing jobs on purpose.
	if mayPostponeJobs := r.MaxRestSeconds > 0; mayPostponeJobs {
		return
	}

	// Keep reporting a recent problem for lossReportPeriod.
	if last.Repeats != nil && r.MeasuredAt.Sub(last.Repeats.Until) < lossReportPeriod {
		r.Repeats = last.Repeats
	}

	// Discard the tally if the consumer is stalled or has lost messages, or if its position can't be compared with the
	// last one.
	hasOtherProblem := !r.StalledSince.IsZero() || r.Lost > last.Lost
	if hasOtherProblem || !r.isComparableWith(last) {
		return
	}

	// A redelivery doesn't advance the position in the stream. Don't start a tally until there is one.
	deliveries := r.Deliveries - last.Deliveries
	firstDeliveries := min(r.Position-last.Position, deliveries)
	if last.OngoingTally == nil && deliveries == firstDeliveries {
		return
	}

	// A new tally begins with the messages that were unacknowledged at the previous poll.
	tally := bus.AppRepeats{Messages: clampToUint(last.Unacked), Since: last.MeasuredAt}
	if last.OngoingTally != nil {
		tally = *last.OngoingTally
	}
	tally.Deliveries += deliveries
	tally.Messages += firstDeliveries
	tally.Until = r.MeasuredAt

	switch {
	case isRepeating(tally, r.Unacked):
		r.Repeats = &tally
	// Nothing to report yet. Continue the tally while its age is below maxTallyWaits (5) times the ack wait, taken as
	// at least a minute. After that, start afresh, so that earlier good work can't hide new repeats.
	case tally.Until.Sub(tally.Since)/maxTallyWaits < max(time.Minute, c.Config.AckWait):
		r.OngoingTally = &tally
	}
}

// isComparableWith reports whether the positions in r and last can be compared. A consumer reset moves the position
// back.
func (r *consumerRecord) isComparableWith(last *consumerRecord) bool {
	return !last.MeasuredAt.IsZero() && r.Position >= last.Position && r.Deliveries >= last.Deliveries
}

// isRepeating reports whether tally shows a consumer that finishes its messages, but only after many redeliveries.
func isRepeating(tally bus.AppRepeats, unacked int) bool {
	finished := subOrZero(tally.Messages, clampToUint(unacked))
	repeats := subOrZero(tally.Deliveries, tally.Messages)
	return finished >= minFinished && repeats >= minRepeats && tally.Deliveries >= minDeliveriesPerMessage*tally.Messages
}
