package access

import (
	"slices"

	"unibus.internal/bus"
)

// warnOfGroupLosses says what a member of two groups loses under the settings want, and did not lose under have. It begins with the
// losses of people who have signed in.
func (p *planner) warnOfGroupLosses(have, want bus.SSOSettings) {
	const maxWarnings = 20
	isNew := func(loss bus.GroupLoss, groups []string) bool {
		return !slices.ContainsFunc(have.LossesOf(groups), func(old bus.GroupLoss) bool { return old.String() == loss.String() })
	}
	var losses []string
	members := map[string][]string{}
	add := func(loss string, handles ...string) {
		if _, isListed := members[loss]; !isListed {
			losses = append(losses, loss)
		}
		members[loss] = append(members[loss], handles...)
	}
	for _, h := range p.ssoUsers() {
		account := p.existingUsers[h].Account
		for _, loss := range want.LossesOf(account.Groups) {
			if account.BelongsTo(want) && isNew(loss, account.Groups) {
				add(loss.String(), string(h))
			}
		}
	}
	for loss := range want.LossesOfPairs() {
		if len(losses) > maxWarnings {
			break
		}
		if isNew(loss, []string{loss.Group, loss.OverruledBy}) {
			add(loss.String())
		}
	}
	for _, loss := range losses[:min(len(losses), maxWarnings)] {
		if handles := members[loss]; len(handles) > 0 {
			loss += "; today that is " + formatNameList(handles)
		}
		p.warnings = append(p.warnings, loss)
	}
	if len(losses) > maxWarnings {
		p.warnings = append(p.warnings, "members of further pairs of groups lose a grant too: the rights of groups are not joined")
	}
}
