package accessplan

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/control/ssorule"
)

// warnOfGroupLosses warns about grants that a member of two single sign-on groups doesn't get in full, because the
// permissions of groups aren't combined: one group's grant overrules the other's. It reports only the losses that are
// new when the settings change from have to want.
func (p *planner) warnOfGroupLosses(have, want bus.SSOSettings) {
	const maxWarnings = 20
	isNew := func(loss bus.GroupLoss, groups []string) bool {
		return !slices.ContainsFunc(ssorule.LossesOf(have, groups), func(old bus.GroupLoss) bool { return old.String() == loss.String() })
	}

	var losses []string
	usersByLoss := map[string][]string{}
	add := func(loss string, usernames ...string) {
		if _, isListed := usersByLoss[loss]; !isListed {
			losses = append(losses, loss)
		}
		usersByLoss[loss] = append(usersByLoss[loss], usernames...)
	}

	// Start with the losses of people who have actually signed in.
	for _, username := range p.ssoUsers() {
		identity := p.existingUsers[username].Account
		for _, loss := range ssorule.LossesOf(want, identity.Groups) {
			if identity.BelongsTo(want) && isNew(loss, identity.Groups) { // BelongsTo: the user signed in with the provider in want
				add(loss.String(), string(username))
			}
		}
	}

	// Then add what a member of any pair of groups would lose.
	for loss := range ssorule.LossesOfPairs(want) {
		if len(losses) > maxWarnings {
			break
		}
		if isNew(loss, []string{loss.Group, loss.OverruledBy}) {
			add(loss.String())
		}
	}

	for _, loss := range losses[:min(len(losses), maxWarnings)] {
		if usernames := usersByLoss[loss]; len(usernames) > 0 {
			loss += "; today that is " + FormatNameList(usernames)
		}
		p.warnings = append(p.warnings, loss)
	}
	if len(losses) > maxWarnings {
		p.warnings = append(p.warnings, "members of further pairs of groups lose a grant too: the rights of groups are not joined")
	}
}
