package accessplan

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/internal/control/record"
)

// This file limits how many users one plan may leave without access.

// findLosses finds the users whom the plan leaves without any access, now or within a day. It sorts them into two
// lists:
//   - p.lockedOut: serious losses, of which one plan may cause only a limited number.
//   - p.leftWithLoginOnly: users who can still log in but have no room or account left, which only causes a warning.
func (p *planner) findLosses() {
	tomorrow := p.Now.Add(record.ImminentLoss)
	for _, username := range slices.Sorted(maps.Keys(p.outcomes)) {
		outcome := p.outcomes[username]
		cannotLogInTomorrow := outcome.User.Status != bus.Active || accessfile.IsExpiredAt(outcome.User.FixedExpiry(), tomorrow)

		switch {
		// Skip the users who lose nothing.
		case !outcome.LosesAccessSoon, // some access remains
			!p.hasAccess(p.existingUsers[username]): // had no access before
		case cannotLogInTomorrow,
			outcome.LosesGrantSoon && p.opts.Prune, // loses an account in a run with --prune
			p.opts.Strict:                          // with --strict, every loss is serious
			p.lockedOut = append(p.lockedOut, string(username))
		default:
			// The user can still log in and ask for a room. Applying such a file needs no flag.
			p.leftWithLoginOnly = append(p.leftWithLoginOnly, string(username))
		}
	}
}

// checkLossOfAccess stops a plan that would lock out too many users, as a truncated file might. It
// records a problem if the locked-out users are more than a tenth of all, or include the caller. --prune=N
// (MaxLosingAccess) overrides that for up to N users.
//
// A milder case only gets a warning: users who can still log in, but are left without any room or account.
func (p *planner) checkLossOfAccess() {
	userCount := p.peopleBefore
	const maxListed = 10
	exceedsLimit := func(usernames []string) bool {
		isDrastic := 10*len(usernames) > userCount || slices.Contains(usernames, string(p.Caller))
		return isDrastic && len(usernames) > p.opts.MaxLosingAccess
	}

	// An account file knows only about its own account.
	counted := "people"
	mildLoss := "any room or account"
	seriousLoss := "all their access"
	pruneEffects := "suspends users and removes members and hooks"
	if p.Account != "" {
		counted = "users" // including its services
		mildLoss = "account " + string(p.Account)
		seriousLoss = mildLoss
		pruneEffects = "revokes the grants, invites and workload logins"
	}

	// Warn if the milder cases and the locked-out users together exceed the limit. The warning names only the milder
	// cases, since the plan reports the others separately.
	if len(p.leftWithLoginOnly) > 0 && exceedsLimit(slices.Concat(p.lockedOut, p.leftWithLoginOnly)) {
		p.warnings = append(p.warnings, fmt.Sprintf("%d of %d %s would be left without %s: %s",
			len(p.leftWithLoginOnly), userCount, counted, mildLoss, FormatNameList(p.leftWithLoginOnly)))
	}

	if !exceedsLimit(p.lockedOut) {
		return
	}
	lossCount := len(p.lockedOut)

	// The message recommends --prune=N, so mention what else that flag does, unless it is already set.
	pruneCaveat := ""
	if !p.opts.Prune {
		pruneCaveat = ", and also " + pruneEffects + " that the file does not name"
	}
	p.addProblem("%d of %d %s would lose %s, now or within a day (%s): --prune=%d allows it%s",
		lossCount, userCount, counted, seriousLoss, strings.Join(p.lockedOut[:min(lossCount, maxListed)], ", "), lossCount, pruneCaveat)
}
