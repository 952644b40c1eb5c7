package transition

import (
	"slices"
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
	times := []time.Time{now} // the times at which access can change
	for _, u := range []bus.User{old, next} {
		own, _ := u.OwnGrant(account, now)
		for _, g := range Sequence(own) {
			if g.ExpiresAt != nil && g.ExpiresAt.After(now) {
				times = append(times, *g.ExpiresAt)
			}
		}
	}
	slices.SortFunc(times, time.Time.Compare)
	times = slices.CompactFunc(times, time.Time.Equal)
	for i, at := range times {
		if !givesMore(old, next, account, at) && !givesMore(withoutGroups(old), withoutGroups(next), account, at) {
			continue
		}
		gain = GrantWidening{Widens: true}
		if i+1 < len(times) {
			gain.Until = &times[i+1]
		}
	}
	return gain
}

func givesMore(old, next bus.User, account bus.AppAccount, at time.Time) bool {
	before, had := old.GrantFor(account, at)
	after, has := next.GrantFor(account, at)
	return has && (!had || !covers(before, after))
}
