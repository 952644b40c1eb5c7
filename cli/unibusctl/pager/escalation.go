package pager

import "time"

const (
	// maxRepeatInterval is the longest time between two pages for an unacknowledged alert, unless --wait is longer.
	maxRepeatInterval = 2 * time.Hour
	// maxExtraPages is how often new alerts page at once while earlier ones are unacknowledged. Further ones wait
	// until --wait has passed since the last page, so that a storm does not use up the quota.
	maxExtraPages = 3
)

// escalation is the progress of paging for the alerts that are unacknowledged.
type escalation struct {
	step       int       // starts at 1; beyond the number of steps it counts the repeats of the last one
	since      time.Time // when the step began
	lastPage   time.Time
	extraPages int // pages for new alerts between two steps
}

// policy is what the timing of pages depends on.
type policy struct {
	steps    int // at least 1
	wait     time.Duration
	isSaving bool // the quota is running out
}

// demand describes the unacknowledged alerts, of which there is at least one.
type demand struct {
	hasPaged bool // one has been paged for
	hasNew   bool // one has not
	isUrgent bool // a new one must not wait: it is more severe than the others, or no notification shows any of them
}

// duration returns how long a step lasts. Repeats of the last step take twice as long each time.
func (p policy) duration(step int) time.Duration {
	limit, d := max(maxRepeatInterval, p.wait), p.wait
	if step > p.steps && p.isSaving {
		return limit
	}
	for n := p.steps; n < step && d < limit; n++ {
		d *= 2
	}
	return min(d, limit)
}

// next returns when the next page is due, and the escalation after it if it is sent now.
func (e escalation) next(d demand, p policy, now time.Time) (due time.Time, after escalation) {
	if !d.hasPaged {
		return now, escalation{step: 1, since: now, lastPage: now}
	}
	due, after = e.since.Add(p.duration(e.step)), e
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
		after.step, after.since = e.step+1, now
	}
	if d.hasNew && after.step > p.steps { // a new alert has not been ignored yet, so repeats are quick again
		after.step, after.since = p.steps, now
	}
	after.step = max(1, after.step)
	return due, after
}

// hurry returns the escalation after a page that has reached nobody: the next step begins at the time at, and
// repeats do not slow down.
func (e escalation) hurry(p policy, at time.Time) escalation {
	e.step, e.since = min(e.step, p.steps-1), at.Add(-p.wait)
	return e
}
