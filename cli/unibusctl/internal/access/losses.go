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

// findLosses finds the users whom the plan leaves without any access, now or within a day. It sorts them into two
// lists:
//   - p.lockedOut: serious losses, of which one plan may cause only a limited number.
//   - p.leftWithLoginOnly: users who can still log in but have no room or account left, which only causes a warning.
func (p *planner) findLosses() {
	tomorrow := p.Now.Add(imminentExpiry)
	for _, username := range slices.Sorted(maps.Keys(p.changedSnapshots)) {
		before, after := p.initialSnapshot(username), p.changedSnapshots[username]

		// Compare the user's access without and with the plan, both now and tomorrow.
		changeNow := bus.ConsequencesOf(before.accessAt(p.Now), after.accessAt(p.Now), p.Now)
		changeTomorrow := bus.ConsequencesOf(before.accessAt(tomorrow), after.accessAt(tomorrow), tomorrow)
		cannotLogInTomorrow := after.User.Status != bus.Active || isExpiredAt(after.User.FixedExpiry(), tomorrow)
		losesGrant := slices.ContainsFunc(slices.Concat(changeNow.Grants, changeTomorrow.Grants),
			func(d bus.GrantDiff) bool { return d.After == nil })

		switch {
		// Skip the users who lose nothing.
		case !changeNow.LosesAccess && !changeTomorrow.LosesAccess, // some access remains
			!p.hasAccess(p.existingUsers[username]): // had no access before
		case cannotLogInTomorrow,
			losesGrant && p.opts.Prune, // loses an account in a run with --prune
			p.opts.Strict:              // with --strict, every loss is serious
			p.lockedOut = append(p.lockedOut, string(username))
		default:
			// The user can still log in and ask for a room. Applying such a file needs no flag.
			p.leftWithLoginOnly = append(p.leftWithLoginOnly, string(username))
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

// checkLossOfAccess stops a plan that would lock out too many of the userCount users, as a truncated file might. It
// records a problem if the locked-out users are more than a tenth of all, or include the caller. --prune=N
// (MaxLosingAccess) overrides that for up to N users.
//
// A milder case only gets a warning: users who can still log in, but are left without any room or account.
func (p *planner) checkLossOfAccess(userCount int) {
	const maxListed = 10
	exceedsLimit := func(usernames []string) bool {
		isDrastic := 10*len(usernames) > userCount || slices.Contains(usernames, string(p.Caller))
		return isDrastic && len(usernames) > p.opts.MaxLosingAccess
	}

	// Warn if the milder cases and the locked-out users together exceed the limit. The warning names only the milder
	// cases, since the plan reports the others separately.
	if len(p.leftWithLoginOnly) > 0 && exceedsLimit(slices.Concat(p.lockedOut, p.leftWithLoginOnly)) {
		p.warnings = append(p.warnings, fmt.Sprintf("%d of %d people would be left without any room or account: %s",
			len(p.leftWithLoginOnly), userCount, formatNameList(p.leftWithLoginOnly)))
	}

	if !exceedsLimit(p.lockedOut) {
		return
	}
	lossCount := len(p.lockedOut)

	// The message recommends --prune=N, so mention what else that flag does, unless it is already set.
	pruneCaveat := ""
	if !p.opts.Prune {
		pruneCaveat = ", and also suspends users and removes members and hooks that the file does not name"
	}
	p.addProblem("%d of %d people would lose all their access, now or within a day (%s): --prune=%d allows it%s",
		lossCount, userCount, strings.Join(p.lockedOut[:min(lossCount, maxListed)], ", "), lossCount, pruneCaveat)
}

// usersDependingOnUnreadRooms returns the users whose full list of rooms must be fetched before the plan can be
// trusted. The planner has loaded the members of only some rooms, so a user may be in others that it doesn't know of.
// That matters in two cases:
//   - The plan seems to leave the user without any room, which could be a false alarm.
//   - The plan gives the user a default account, which is allowed only for a user who is in no room.
func (p *planner) usersDependingOnUnreadRooms() (users []bus.UserInfo) {
	for _, username := range slices.Sorted(maps.Keys(p.changedSnapshots)) {
		after := p.changedSnapshots[username]
		u, exists := p.existingUsers[username]
		mayHaveRooms := exists && u.DefaultAccount == "" // a new user, or one with a default account, has none

		// Only a user who can still log in is of interest here. A suspended or expired one loses all access, whatever
		// their rooms.
		seemsLeftWithoutRooms := len(after.memberships) == 0 && p.hasAccess(after.User) && p.losesSomeAccess[username]
		if mayHaveRooms && (seemsLeftWithoutRooms || p.getsDefaultAccount[username]) {
			users = append(users, u)
		}
	}
	return users
}
