package transition

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// GrantWidening says whether one record of a user gives more in an account than another, at any time.
type GrantWidening struct {
	Widens bool
	Until  *time.Time // the end of the last period in which it gives more; nil if that period never ends
}

// CompareGrants compares two versions of a user's record. It reports whether next gives more access to account than old
// does at any time from now on, and until when. Access that the user would keep after leaving their single sign-on
// groups counts as more, if old tied it to those groups.
func CompareGrants(old, next record.User, account bus.AppAccount, now time.Time) (gain GrantWidening) {
	// Find the period of wider access that ends last. A nil end means never.
	for _, p := range comparePeriods(old, next, account, now) {
		if p.givesMore() && (!gain.Widens || isLater(p.until, gain.Until)) {
			gain = GrantWidening{Widens: true, Until: p.until}
		}
	}
	return gain
}

// A comparedPeriod is a span of time in which the newer of two records gives access, and neither record's access
// changes.
type comparedPeriod struct {
	newPeriod  record.GrantPeriod   // the newer record's access; From is the start of the span
	oldPeriods []record.GrantPeriod // the older record's periods, from the start of the span on
	until      *time.Time           // the end of the span; nil means never

	assumesGroupsLeft bool // describes what the user has if they leave their single sign-on groups
}

func (p comparedPeriod) givesMore() bool {
	if hadAccess := len(p.oldPeriods) > 0 && !p.oldPeriods[0].From.After(p.newPeriod.From); !hadAccess {
		return true
	}
	before, after := p.oldPeriods[0].AccountGrant, p.newPeriod.AccountGrant
	return !allowsAllOf(before, after)
}

// comparePeriods lines up two versions of a user's record, so that their access to account can be compared. It cuts the
// time in which next gives access into spans, within which neither version's access changes. splits are additional
// times at which to cut.
//
// For example, if old gives access until Monday and next until Friday, the spans are now to Monday, and Monday to
// Friday.
//
// All this is done twice: for the records as they are, and as if the user had left their single sign-on groups.
// Throughout, a nil time means never, and is later than any other time.
func comparePeriods(old, next record.User, account bus.AppAccount, now time.Time, splits ...*time.Time) (compared []comparedPeriod) {
	for _, assumesGroupsLeft := range []bool{false, true} {
		if assumesGroupsLeft {
			old, next = withoutGroups(old), withoutGroups(next)
		}

		oldPeriods := old.GrantPeriods(account, now) // in time order
		for _, period := range next.GrantPeriods(account, now) {
			// Walk through this period of the new record, one span at a time, until the period expires.
			for from := new(period.From); from != nil && isLater(period.ExpiresAt, from); {
				// Drop the old periods that have expired by the start of the span.
				for len(oldPeriods) > 0 && !isLater(oldPeriods[0].ExpiresAt, from) {
					oldPeriods = oldPeriods[1:]
				}

				// The span ends at the first of: this period's expiry, a split, and the start or expiry of the first
				// old period.
				until := firstAfter(*from, period.ExpiresAt, firstAfter(*from, splits...))
				if len(oldPeriods) > 0 {
					until = firstAfter(*from, until, &oldPeriods[0].From, oldPeriods[0].ExpiresAt)
				}

				// Record the span, as a copy of the period that starts at from. Include all remaining old periods,
				// because some callers need to know what was to come later.
				period.From = *from
				compared = append(compared, comparedPeriod{period, oldPeriods, until, assumesGroupsLeft})
				from = until
			}
		}
	}
	return compared
}

// firstAfter returns the earliest of times that is after t. nil means never.
func firstAfter(t time.Time, times ...*time.Time) (first *time.Time) {
	for _, other := range times {
		if isLater(first, other) && other.After(t) {
			first = other
		}
	}
	return first
}
