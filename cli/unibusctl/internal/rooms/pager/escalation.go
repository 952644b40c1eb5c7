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

// policy holds the parameters that determine the timing of pages.
type policy struct {
	steps    int // at least 1
	wait     time.Duration
	isSaving bool // the quota is running out
}

// demand summarizes a non-empty set of unacknowledged alerts, for deciding when the next page is due.
type demand struct {
	hasPaged bool // one has been paged for
	hasNew   bool // one has not
	isUrgent bool // a new one must not wait: it is more severe than the others, or no notification shows any of them
}

// duration returns how long the given escalation step lasts before the next page. Each repeat of the last step lasts twice as
// long as the one before, up to a limit.
func (p policy) duration(step int) time.Duration {
	limit := max(maxRepeatInterval, p.wait)
	d := p.wait
	if step > p.steps && p.isSaving {
		return limit
	}
	for n := p.steps; n < step && d < limit; n++ {
		d *= 2
	}
	return min(d, limit)
}

// next returns the time at which the next page is due, and the escalation state that results if that page is sent now.
func (e escalation) next(d demand, p policy, now time.Time) (due time.Time, after escalation) {
	if !d.hasPaged {
		return now, escalation{step: 1, since: now, lastPage: now}
	}
	due = e.since.Add(p.duration(e.step))
	after = e
	after.lastPage = now
	if d.hasNew && now.Before(due) { // an extra page does not delay the next step
		extra := now
		if !d.isUrgent && e.extraPages >= maxExtraPages {
			extra = e.lastPage.Add(p.wait)
		}
		if extra.Before(due) {
			due = extra
		}
		after.extraPages++
	} else {
		after.step = e.step + 1
		after.since = now
	}
	if d.hasNew && after.step > p.steps { // a new alert has not been ignored yet, so repeats are quick again
		after.step = p.steps
		after.since = now
	}
	after.step = max(1, after.step)
	return due, after
}

// hurry returns the escalation state to use after a page has reached nobody. The next step begins at the given time, and
// repeats do not back off.
func (e escalation) hurry(p policy, at time.Time) escalation {
	e.step = min(e.step, p.steps-1)
	e.since = at.Add(-p.wait)
	return e
}
