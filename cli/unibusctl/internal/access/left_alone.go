package access

import (
	"fmt"
	"maps"
	"slices"

	"unibus.internal/bus"
)

// This file finds what exists in the cluster but is not in the access file.

// leftAlone returns the steps that Options.Prune would add. It plans again with that option, so the two cannot disagree.
func (p *planner) leftAlone() (steps []string) {
	if p.opts.Prune {
		return nil
	}
	planned := map[string]int{}
	for _, s := range p.steps {
		planned[s.Description]++
	}
	pruning := p.opts
	pruning.Prune = true
	for _, s := range runPlanner(p.file, p.State, pruning).steps {
		planned[s.Description]--
		if s.Revokes && planned[s.Description] < 0 {
			steps = append(steps, s.Description)
			p.reworded[s.Description] = s.Headline
		}
	}
	return steps
}

// unnamed returns the rooms, and the accounts that have users, which the file does not name. Even Options.Prune does not touch them.
func (p *planner) unnamed() (things []string) {
	for _, r := range p.Rooms {
		if _, named := p.file.Rooms[r.Room]; !named && r.Status == bus.RoomActive && !p.isDoctorsRoom(r) {
			things = append(things, "room "+string(r.Room))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(p.unnamedAccounts())) {
		things = append(things, "account "+string(name))
	}
	if p.opts.Strict && p.file.SSO == nil && p.SSO.Issuer != "" {
		things = append(things, "single sign-on")
	}
	return things
}

// unnamedAccounts returns, for each account that the file does not name, the users and groups who have a grant for it. A file older
// than fullVersion cannot name any account.
func (p *planner) unnamedAccounts() map[bus.AppAccount][]string {
	holders := map[bus.AppAccount][]string{}
	if p.file.Version < fullVersion && !p.opts.Strict {
		return holders
	}
	for _, g := range p.Grants {
		if _, named := p.file.Accounts[g.Account]; !named && p.isPrunable(g) {
			holders[g.Account] = append(holders[g.Account], string(g.Handle))
		}
	}
	for _, group := range p.plannedSSO.Groups {
		for _, given := range group.Accounts {
			if _, named := p.file.Accounts[given.Account]; !named && p.file.SSO != nil {
				holders[given.Account] = append(holders[given.Account], "group "+group.Group)
			}
		}
	}
	return holders
}

// checkUnnamed warns of the accounts that Options.Prune does not touch, because somebody who deletes an account's entry expects its
// grants to end. With Options.Strict, anything that the file does not name is refused.
func (p *planner) checkUnnamed(unnamed []string) {
	if p.opts.Strict && len(unnamed) > 0 {
		p.refuse("the cluster has entries that are missing from the file: "+formatNameList(unnamed),
			"copy their entries from the output of `unibusctl access export`. To revoke all grants for an account, give it an empty "+
				"entry and use --prune")
		return
	}
	if !p.opts.Prune {
		return
	}
	holders := p.unnamedAccounts()
	for _, name := range slices.Sorted(maps.Keys(holders)) {
		slices.Sort(holders[name])
		p.warnings = append(p.warnings, fmt.Sprintf(
			"account %s is not in the file, so these keep it: %s. To end that, write %s: {} under accounts; --strict refuses such a file",
			name, formatNameList(holders[name]), name))
	}
}
