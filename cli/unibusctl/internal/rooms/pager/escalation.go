package pager

import "time"

const (
	// maxRepeatInterval is the longest time between two pages for an unacknowledged alert, unless --wait is longer.
	maxRepeatInterval = 2 * time.Hour
	// maxExtraPages is how many times new alerts may trigger an immediate page while earlier alerts are unacknowledged. After
	// that, they wait until --wait has passed since the last page, so that an alert storm does not exhaust the quota.
	maxExtraPages = 3
)

// escalation tracks how far paging has escalated for the current unacknowledged alerts.
type escalation struct {
	step       int       // starts at 1; beyond the number of steps it counts the repeats of the last one
	since      time.Time // when the step began
	lastPage   time.Time
	extraPages int // pages for new alerts between two steps
}

// timingPolicy holds the parameters that determine the timing of pages.
type timingPolicy struct {
	steps      int           // number of escalation steps; at least 1
	wait       time.Duration // time between steps
	isQuotaLow bool
}

// dueSummary describes a non-empty set of unacknowledged alerts, for deciding when the next page is due.
type dueSummary struct {
	hasPaged bool // a page was already sent for at least one of the alerts
	hasNew   bool // at least one of the alerts has not been paged for
	isUrgent bool // a new alert must not wait: it is more severe than the others, or no notification shows any of them
}

// duration returns how long the given escalation step lasts before the next page. The configured steps last p.wait
// each. Higher step numbers are repeats of the last step, and each lasts twice as long as the one before, up to a
// limit. If little of the notification service's (ntfy's) quota is left, repeats use that limit right away.
func (p timingPolicy) duration(step int) time.Duration {
	limit := max(maxRepeatInterval, p.wait)
	d := p.wait
	if step > p.steps && p.isQuotaLow {
		return limit
	}

	for n := p.steps; n < step && d < limit; n++ {
		d *= 2
	}
	return min(d, limit)
}

// next returns the time at which the next page is due, and the escalation state that results if that page is sent now.
// pending describes the unacknowledged alerts.
func (e escalation) next(pending dueSummary, policy timingPolicy, now time.Time) (due time.Time, after escalation) {
	// If all the alerts are new, start a new escalation immediately.
	if !pending.hasPaged {
		return now, escalation{step: 1, since: now, lastPage: now}
	}

	due = e.since.Add(policy.duration(e.step))
	after = e
	after.lastPage = now

	// A new alert gets an extra page before the next step, without delaying that step. After maxExtraPages, an alert
	// that isn't urgent must wait for policy.wait since the last page.
	if pending.hasNew && now.Before(due) {
		extraPageAt := now
		if !pending.isUrgent && e.extraPages >= maxExtraPages {
			extraPageAt = e.lastPage.Add(policy.wait)
		}
		if extraPageAt.Before(due) {
			due = extraPageAt
		}
		after.extraPages++
	} else {
		after.step = e.step + 1
		after.since = now
	}

	// Repeats of the last step become less frequent because their alerts are being ignored. A new alert hasn't been
	// ignored, so go back to the last step's normal interval.
	if pending.hasNew && after.step > policy.steps {
		after.step = policy.steps
		after.since = now
	}
	after.step = max(1, after.step)
	return due, after
}

// afterFailedPage returns the escalation state to use after a page has reached nobody. The next step begins at the
// given time, and repeats do not back off.
func (e escalation) afterFailedPage(p timingPolicy, at time.Time) escalation {
	e.step = min(e.step, p.steps-1)
	e.since = at.Add(-p.wait)
	return e
}
