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
	hasAlreadyPaged bool // a page was already sent for at least one of the alerts
	hasNew          bool // at least one of the alerts has not been paged for
	isUrgent        bool // a new alert must not wait: it is more severe than the others, or no notification shows any of them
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

// next returns when the next page is due, and the state that the escalation has if that page is sent now. alerts
// summarizes the alerts that nobody has acknowledged.
//
// An escalation pages more people step by step. For example, with two steps of 5 minutes, it pages step 1 at 10:00 and
// step 2 at 10:05. It then repeats the last step at growing intervals, and counts the repeats as steps 3, 4 and so on.
// A new alert at 10:02 gets an extra page at once, and step 2 still follows at 10:05.
func (e escalation) next(alerts dueSummary, policy timingPolicy, now time.Time) (due time.Time, newState escalation) {
	// Nobody has been paged for any of these alerts, so start at step 1, immediately.
	if !alerts.hasAlreadyPaged {
		return now, escalation{step: 1, since: now, lastPage: now}
	}

	due = e.since.Add(policy.duration(e.step)) // the end of the current step
	newState = e
	newState.lastPage = now

	// Decide between an extra page and the next step.
	if alerts.hasNew && now.Before(due) {
		// A new alert has arrived during the step, so send an extra page now. But after maxExtraPages of those, an
		// alert that isn't urgent must wait for policy.wait since the last page, or for the end of the step.
		extraPageAt := now
		if !alerts.isUrgent && e.extraPages >= maxExtraPages {
			extraPageAt = e.lastPage.Add(policy.wait)
		}
		if extraPageAt.Before(due) {
			due = extraPageAt
		}
		newState.extraPages++
	} else {
		// Move on to the next step.
		newState.step = e.step + 1
		newState.since = now
	}

	// The repeats have slowed down because their alerts are being ignored. A new alert hasn't been ignored, so go back
	// to the last step's normal interval.
	if alerts.hasNew && newState.step > policy.steps {
		newState.step = policy.steps
		newState.since = now
	}
	newState.step = max(1, newState.step) // steps count from 1, but a zero escalation has 0
	return due, newState
}

// afterFailedPage returns the escalation state to use after a page has reached nobody. The next step begins at the
// given time, and repeats do not back off.
func (e escalation) afterFailedPage(p timingPolicy, at time.Time) escalation {
	e.step = min(e.step, p.steps-1)
	e.since = at.Add(-p.wait)
	return e
}
