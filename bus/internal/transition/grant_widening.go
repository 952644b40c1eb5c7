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

// CompareGrants returns what next gives in an account beyond old, from now on. Access that would outlast the user's groups counts
// as more.
func CompareGrants(old, next bus.User, account bus.AppAccount, now time.Time) (gain GrantWidening) {
	for _, p := range comparePeriods(old, next, account, now) {
		if p.givesMore() && (!gain.Widens || outlasts(p.until, gain.Until)) {
			gain = GrantWidening{Widens: true, Until: p.until}
		}
	}
	return gain
}

// A comparedPeriod is a time in which the newer of two records gives access, and neither changes.
type comparedPeriod struct {
	after  bus.GrantPeriod   // of the newer record; From is the start of this time
	before []bus.GrantPeriod // of the older record, from then on
	until  *time.Time

	isWithoutGroups bool // it is what the user has if they leave their groups
}

func (p comparedPeriod) givesMore() bool {
	if hadAccess := len(p.before) > 0 && !p.before[0].From.After(p.after.From); !hadAccess {
		return true
	}
	before, after := p.before[0].AccountGrant, p.after.AccountGrant
	return !covers(before, after)
}

// comparePeriods lays the periods of two records side by side, first with the user's groups and then without. It also divides them
// at splits, of which any may be nil.
func comparePeriods(old, next bus.User, account bus.AppAccount, now time.Time, splits ...*time.Time) (compared []comparedPeriod) {
	for _, isWithoutGroups := range []bool{false, true} {
		if isWithoutGroups {
			old, next = withoutGroups(old), withoutGroups(next)
		}
		before := old.GrantPeriods(account, now)
		for _, after := range next.GrantPeriods(account, now) {
			for from := new(after.From); from != nil && outlasts(after.ExpiresAt, from); {
				for len(before) > 0 && !outlasts(before[0].ExpiresAt, from) {
					before = before[1:]
				}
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
