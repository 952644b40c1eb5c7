package access

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
)

// This file limits how many users one plan may leave without access.

// findLosses sorts the users whom the plan leaves without access, now or within a day, into p.losingAccess and p.leftWithNothing.
//
// Only p.losingAccess counts towards the limit on losses. It has the users who can no longer log in, and the users whose last grant
// ends under Options.Prune. Users in p.leftWithNothing can still log in and ask for a room, and earlier releases let a file take a
// user's last room without any flag. With Options.Strict, these users go into p.losingAccess too.
func (p *planner) findLosses() {
	tomorrow := p.Now.Add(imminentExpiry)
	for _, h := range slices.Sorted(maps.Keys(p.changedHoldings)) {
		before, after := p.holdingsOf(h), p.changedHoldings[h]
		now := bus.ConsequencesOf(before.lastingAt(p.Now), after.lastingAt(p.Now), p.Now)
		soon := bus.ConsequencesOf(before.lastingAt(tomorrow), after.lastingAt(tomorrow), tomorrow)
		losesLogin := after.User.Status != bus.Active || endsBy(after.User.FixedExpiry(), tomorrow)
		losesGrant := slices.ContainsFunc(slices.Concat(now.Grants, soon.Grants), func(d bus.GrantDiff) bool { return d.After == nil })
		switch {
		case !now.LosesAccess && !soon.LosesAccess, !p.hasAccess(p.existingUsers[h]):
		case losesLogin, losesGrant && p.opts.Prune, p.opts.Strict:
			p.losingAccess = append(p.losingAccess, string(h))
		default:
			p.leftWithNothing = append(p.leftWithNothing, string(h))
		}
	}
}

// lastingAt returns the access that h has at t, when each grant that has expired by then is replaced by its successor. Of the user's
// expiries it keeps only the one that an admin has set, because a user who must sign in again has lost nothing.
func (h holdings) lastingAt(t time.Time) bus.UserAccess {
	h.User.ExpiresAt = h.User.FixedExpiry()
	h.Grants = slices.Clone(h.Grants)
	for i, g := range h.Grants {
		for next := g.Afterwards; next != nil && endsBy(h.Grants[i].ExpiresAt, t); next = next.Afterwards {
			h.Grants[i].Afterwards = next.Afterwards
			h.Grants[i].AccountRights = next.AccountRights
			h.Grants[i].ExpiresAt = next.ExpiresAt
		}
	}
	return h.UserAccess
}

// checkLossOfAccess records a problem if the caller, or more than a tenth of the people, would lose all access.
func (p *planner) checkLossOfAccess(people int) {
	const maxNamed = 10
	exceedsLimit := func(handles []string) bool {
		isDrastic := 10*len(handles) > people || slices.Contains(handles, string(p.Caller))
		return isDrastic && len(handles) > p.opts.MaxLosingAccess
	}
	if len(p.leftWithNothing) > 0 && exceedsLimit(slices.Concat(p.losingAccess, p.leftWithNothing)) {
		p.warnings = append(p.warnings, fmt.Sprintf("%d of %d people would be left without any room or account: %s",
			len(p.leftWithNothing), people, formatNameList(p.leftWithNothing)))
	}
	if !exceedsLimit(p.losingAccess) {
		return
	}
	n := len(p.losingAccess)
	also := ""
	if !p.opts.Prune {
		also = ", and also suspends users and removes members and hooks that the file does not name"
	}
	p.addProblem("%d of %d people would lose all their access, now or within a day (%s): --prune=%d allows it%s",
		n, people, strings.Join(p.losingAccess[:min(n, maxNamed)], ", "), n, also)
}

// usersInDoubt returns the users for whom the plan depends on rooms whose members were not read: users who seem to lose all access,
// and users who get a default account.
func (p *planner) usersInDoubt() (users []bus.UserInfo) {
	for _, h := range slices.Sorted(maps.Keys(p.changedHoldings)) {
		after := p.changedHoldings[h]
		u, exists := p.existingUsers[h]
		mayHaveRooms := exists && u.DefaultAccount == ""
		seemsBare := len(after.seats) == 0 && p.hasAccess(after.User) && p.isNarrowed[h]
		if mayHaveRooms && (seemsBare || p.newDefaults[h]) {
			users = append(users, u)
		}
	}
	return users
}
