package recorder

import (
	"slices"
	"sync/atomic"
	"time"

	"unibus.internal/internal/health/condition"
)

// The first two values match the alert UnibusMessagesNotStored, so that the alert and the condition agree.
const (
	failureWindow         = 5 * time.Minute
	failureGrace          = time.Minute
	failureSampleInterval = 10 * time.Second
)

// storeOutcomes finds out whether this node fails to store most of its messages. The zero value is ready.
type storeOutcomes struct {
	stored, failed atomic.Uint64

	samples    []outcomeSample // oldest first
	failingFor condition.Lasting
}

type outcomeSample struct {
	at             time.Time
	stored, failed uint64
}

// countRejection counts a rejected message in the metrics under the label why. The reasons listed below are the
// cluster's fault, so they also count as failures to store, for the health check. A rejection because the room has lost
// its stream isn't among them, because that has its own health condition.
func (r *Recorder) countRejection(why string) {
	r.metrics.rejected.WithLabelValues(why).Inc()
	switch why {
	case "unavailable", "not_sent", "no_leader", "not_stored", "unknown":
		r.outcomes.failed.Add(1)
	}
}

// isMostlyFailing reports whether more messages failed than were stored during the last failureWindow, and whether that
// has been so for at least failureGrace. Call it regularly, with Recorder.mu held, because it also samples the
// counters.
func (o *storeOutcomes) isMostlyFailing(now time.Time) bool {
	current := outcomeSample{now, o.stored.Load(), o.failed.Load()}
	o.samples = slices.DeleteFunc(o.samples, func(s outcomeSample) bool { return now.Sub(s.at) > failureWindow || s.at.After(now) })
	if len(o.samples) == 0 || now.Sub(o.samples[len(o.samples)-1].at) >= failureSampleInterval {
		o.samples = append(o.samples, current)
	}

	oldest := o.samples[0]

	// Observe returns how long the condition has been true without a break.
	return o.failingFor.Observe(current.failed-oldest.failed > current.stored-oldest.stored, now) >= failureGrace
}
