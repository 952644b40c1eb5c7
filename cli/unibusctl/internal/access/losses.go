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

// findLosses finds the users whom the plan leaves without access, now or within a day. It adds each to p.losingAccess,
// which counts towards the limit on how many users one plan may lock out, or to p.leftWithNothing, which only causes a
// warning.
func (p *planner) findLosses() {
	tomorrow := p.Now.Add(imminentExpiry)
	for _, username := range slices.Sorted(maps.Keys(p.changedSnapshots)) {
		before, after := p.initialSnapshot(username), p.changedSnapshots[username]
		changeNow := bus.ConsequencesOf(before.accessAt(p.Now), after.accessAt(p.Now), p.Now)
		changeTomorrow := bus.ConsequencesOf(before.accessAt(tomorrow), after.accessAt(tomorrow), tomorrow)
		losesLogin := after.User.Status != bus.Active || isExpiredAt(after.User.FixedExpiry(), tomorrow)
		losesGrant := slices.ContainsFunc(slices.Concat(changeNow.Grants, changeTomorrow.Grants),
			func(d bus.GrantDiff) bool { return d.After == nil })

		switch {
		case !changeNow.LosesAccess && !changeTomorrow.LosesAccess, !p.hasAccess(p.existingUsers[username]): // loses nothing, or had no access before
		// The loss counts if the user can no longer log in, or loses a grant under --prune. In strict mode every loss
		// counts.
		case losesLogin, losesGrant && p.opts.Prune, p.opts.Strict:
			p.losingAccess = append(p.losingAccess, string(username))
		default:
			// The user can still log in and ask for a room. This doesn't count as a loss, so that files which earlier
			// releases applied without any flag keep working.
			p.leftWithNothing = append(p.leftWithNothing, string(username))
		}
	}
}

// accessAt returns the access that the user has at time t. A temporary grant may name another that takes its place when
// it expires (Afterwards), so each grant that has expired by t is replaced by that successor.
func (u userSnapshot) accessAt(t time.Time) bus.UserAccess {
	// Count only an expiry that an admin has set, because a user who merely has to sign in again has lost nothing.
	u.User.ExpiresAt = u.User.FixedExpiry()

	u.Grants = slices.Clone(u.Grants)
	for i, g := range u.Grants {
		// Follow the chain of successors until one is still valid at t, or none is left.
		for next := g.Afterwards; next != nil && isExpiredAt(u.Grants[i].ExpiresAt, t); next = next.Afterwards {
			u.Grants[i].Afterwards = next.Afterwards
			u.Grants[i].AccountRights = next.AccountRights
			u.Grants[i].ExpiresAt = next.ExpiresAt
		}
	}
	return u.UserAccess
}

// checkLossOfAccess records a problem if the caller, or more than a tenth of all userCount users, would lose all
// access, unless --prune=N allows that many. It only warns about users who can still log in but are left without any
// room or account.
func (p *planner) checkLossOfAccess(userCount int) {
	const maxListed = 10
	exceedsLimit := func(usernames []string) bool {
		isDrastic := 10*len(usernames) > userCount || slices.Contains(usernames, string(p.Caller))
		return isDrastic && len(usernames) > p.opts.MaxLosingAccess
	}

	// For the warning, count both groups together.
	if len(p.leftWithNothing) > 0 && exceedsLimit(slices.Concat(p.losingAccess, p.leftWithNothing)) {
		p.warnings = append(p.warnings, fmt.Sprintf("%d of %d people would be left without any room or account: %s",
			len(p.leftWithNothing), userCount, formatNameList(p.leftWithNothing)))
	}

	if !exceedsLimit(p.losingAccess) {
		return
	}
	lossCount := len(p.losingAccess)

	// The message recommends --prune=N, so mention what else that flag does, unless it is already set.
	pruneCaveat := ""
	if !p.opts.Prune {
		pruneCaveat = ", and also suspends users and removes members and hooks that the file does not name"
	}
	p.addProblem("%d of %d people would lose all their access, now or within a day (%s): --prune=%d allows it%s",
		lossCount, userCount, strings.Join(p.losingAccess[:min(lossCount, maxListed)], ", "), lossCount, pruneCaveat)
}

// usersDependingOnUnreadRooms returns the users whose room memberships the plan needs to know, because it hasn't read
// the members of every room. There are two kinds: users who lose some access and seem to be left without a room, and
// users who get a default account, which a member of a room can't have.
func (p *planner) usersDependingOnUnreadRooms() (users []bus.UserInfo) {
	for _, username := range slices.Sorted(maps.Keys(p.changedSnapshots)) {
		after := p.changedSnapshots[username]
		u, exists := p.existingUsers[username]
		mayHaveRooms := exists && u.DefaultAccount == ""
		seemsToLoseAllRooms := len(after.memberships) == 0 && p.hasAccess(after.User) && p.isNarrowed[username]
		if mayHaveRooms && (seemsToLoseAllRooms || p.newDefaults[username]) {
			users = append(users, u)
		}
	}
	return users
}
