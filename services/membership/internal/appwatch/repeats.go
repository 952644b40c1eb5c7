package appwatch

import (
	"time"

	"unibus.internal/bus"
)

// Workers that fetch more than they finish within the ack wait do each job several times, and in the end acknowledge it. The server
// forgets a redelivery at the acknowledgement. But only a first delivery moves a consumer's position, so the deliveries beyond that
// move are repeats. That is a lower bound, because the position also passes the messages that a filter leaves out.

const (
	// minDeliveriesPerMessage lets a program put each message off once.
	minDeliveriesPerMessage = 3
	// A few bad messages, or the restart of a worker, reach neither of these.
	minRepeats  = 50
	minFinished = 10
	// A tally lasts for so many ack waits, or minutes, so that earlier good work does not hide repeats.
	maxTallyWaits = 5
)

// followRepeats sets r.Tally and r.Repeats.
func (r *consumerRecord) followRepeats(c *serverConsumer, last *consumerRecord) {
	if mayDelayJobs := r.MaxRestSeconds > 0; mayDelayJobs {
		return
	}
	if last.Repeats != nil && r.MeasuredAt.Sub(last.Repeats.Until) < lossReportPeriod {
		r.Repeats = last.Repeats
	}
	hasOtherFault := !r.StalledSince.IsZero() || r.Lost > last.Lost
	if hasOtherFault || !r.hasGoneOnFrom(last) {
		return
	}
	deliveries := r.Deliveries - last.Deliveries
	firstDeliveries := min(r.Position-last.Position, deliveries)
	if last.RepeatTally == nil && deliveries == firstDeliveries {
		return
	}
	tally := bus.AppRepeats{Messages: clampToUint(last.Unacked), Since: last.MeasuredAt}
	if last.RepeatTally != nil {
		tally = *last.RepeatTally
	}
	tally.Deliveries += deliveries
	tally.Messages += firstDeliveries
	tally.Until = r.MeasuredAt
	switch {
	case isRepeating(tally, r.Unacked):
		r.Repeats = &tally
	case tally.Until.Sub(tally.Since)/maxTallyWaits < max(time.Minute, c.Config.AckWait):
		r.RepeatTally = &tally
	}
}

// hasGoneOnFrom reports whether the positions of two readings can be compared. A reset moves it back, and nodes of earlier releases
// send none.
func (r *consumerRecord) hasGoneOnFrom(last *consumerRecord) bool {
	hasPosition := !last.MeasuredAt.IsZero() && (last.Position > 0 || last.Deliveries == 0)
	return hasPosition && r.Position >= last.Position && r.Deliveries >= last.Deliveries
}

func isRepeating(tally bus.AppRepeats, unacked int) bool {
	finished := subOrZero(tally.Messages, clampToUint(unacked))
	repeats := subOrZero(tally.Deliveries, tally.Messages)
	return finished >= minFinished && repeats >= minRepeats && tally.Deliveries >= minDeliveriesPerMessage*tally.Messages
}
