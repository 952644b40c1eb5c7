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
// which counts towards the limit on such losses, or to p.leftWithNothing, which doesn't.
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
		case losesLogin, losesGrant && p.opts.Prune, p.opts.Strict:
			p.losingAccess = append(p.losingAccess, string(username))
		default:
			// The user can still log in and ask for a room. Earlier releases let a file take a user's last room without
			// any flag.
			p.leftWithNothing = append(p.leftWithNothing, string(username))
		}
	}
}

// accessAt returns the access that the user has at time t, with each grant that has expired by then replaced by its
// successor.
func (u userSnapshot) accessAt(t time.Time) bus.UserAccess {
	// Count only an expiry that an admin has set, because a user who merely has to sign in again has lost nothing.
	u.User.ExpiresAt = u.User.FixedExpiry()

	u.Grants = slices.Clone(u.Grants)
	for i, g := range u.Grants {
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

	if len(p.leftWithNothing) > 0 && exceedsLimit(slices.Concat(p.losingAccess, p.leftWithNothing)) {
		p.warnings = append(p.warnings, fmt.Sprintf("%d of %d people would be left without any room or account: %s",
			len(p.leftWithNothing), userCount, formatNameList(p.leftWithNothing)))
	}

	if !exceedsLimit(p.losingAccess) {
		return
	}
	lossCount := len(p.losingAccess)
	pruneCaveat := ""
	if !p.opts.Prune {
		pruneCaveat = ", and also suspends users and removes members and hooks that the file does not name"
	}
	p.addProblem("%d of %d people would lose all their access, now or within a day (%s): --prune=%d allows it%s",
		lossCount, userCount, strings.Join(p.losingAccess[:min(lossCount, maxListed)], ", "), lossCount, pruneCaveat)
}

// usersDependingOnUnreadRooms returns the users for whom the plan depends on rooms whose members were not read. These
// are the users who seem to be left without a room, and those who get a default account, which a member of a room can't
// have.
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
