package transition

import (
	"time"

	"unibus.internal/bus"
)

// GrantWidening says whether one record of a user gives more in an account than another, at any time.
type GrantWidening struct {
	Widens bool
	Until  *time.Time // the end of the last period in which it gives more; nil if that period never ends
}

// CompareGrants compares two versions of a user's record. It reports whether next gives more access to account than old
// does at any time from now on, and until when. Access that the user would keep after leaving their single sign-on
// groups counts as more, if old tied it to those groups.
func CompareGrants(old, next bus.User, account bus.AppAccount, now time.Time) (gain GrantWidening) {
	// Find the period of wider access that ends last. A nil end means never.
	for _, p := range comparePeriods(old, next, account, now) {
		if p.givesMore() && (!gain.Widens || outlasts(p.until, gain.Until)) {
			gain = GrantWidening{Widens: true, Until: p.until}
		}
	}
	return gain
}

// A comparedPeriod is a span of time in which the newer of two records gives access, and neither record's access
// changes.
type comparedPeriod struct {
	after  bus.GrantPeriod   // the newer record's access; From is the start of the span
	before []bus.GrantPeriod // the older record's periods, from the start of the span on
	until  *time.Time        // the end of the span; nil means never

	isWithoutGroups bool // describes what the user has if they leave their single sign-on groups
}

func (p comparedPeriod) givesMore() bool {
	if hadAccess := len(p.before) > 0 && !p.before[0].From.After(p.after.From); !hadAccess {
		return true
	}
	before, after := p.before[0].AccountGrant, p.after.AccountGrant
	return !covers(before, after)
}

// comparePeriods lines up two versions of a user's record, so that their access to account can be compared. It cuts the
// time from now on into spans in which neither version's access changes, and returns the spans in which next gives
// access. It does so twice: with the user's single sign-on groups, and as if the user had left them. splits are
// additional times at which to cut, and any of them may be nil.
func comparePeriods(old, next bus.User, account bus.AppAccount, now time.Time, splits ...*time.Time) (compared []comparedPeriod) {
	for _, isWithoutGroups := range []bool{false, true} {
		if isWithoutGroups {
			old, next = withoutGroups(old), withoutGroups(next)
		}

		before := old.GrantPeriods(account, now) // in time order
		for _, after := range next.GrantPeriods(account, now) {
			// Cut this period of the new record into spans. A nil time means never, and outlasts(a, b) means that a is
			// later than b.
			for from := new(after.From); from != nil && outlasts(after.ExpiresAt, from); {
				// Drop the old periods that have expired by the start of the span.
				for len(before) > 0 && !outlasts(before[0].ExpiresAt, from) {
					before = before[1:]
				}

				// The span lasts until the next boundary in either record, or the next split.
				until := firstAfter(*from, after.ExpiresAt, firstAfter(*from, splits...))
				if len(before) > 0 {
					until = firstAfter(*from, until, &before[0].From, before[0].ExpiresAt)
				}

				after.From = *from
				compared = append(compared, comparedPeriod{after, before, until, isWithoutGroups})
				from = until
			}
		}
	}
	return compared
}

// firstAfter returns the earliest of times that is after t. nil means never.
func firstAfter(t time.Time, times ...*time.Time) (first *time.Time) {
	for _, other := range times {
		if outlasts(first, other) && other.After(t) {
			first = other
		}
	}
	return first
}
