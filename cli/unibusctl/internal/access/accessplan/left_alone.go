package accessplan

import (
	"fmt"
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
)

// This file finds what exists in the cluster but is not in the access file.

// stepOutline is the part of a step by which two plans are compared.
type stepOutline struct {
	description string
	revokes     bool
}

// outlinePrunePlan returns the steps that the plan would have with --prune, or nil if o has that option already. It runs
// the planner, so the result can't differ from what --prune does.
func outlinePrunePlan(f accessfile.File, s State, o Options) (outline []stepOutline) {
	if o.Prune {
		return nil
	}

	o.Prune = true
	for _, step := range draftPlan(f, s, o).steps {
		outline = append(outline, stepOutline{step.Description, step.Revokes})
	}
	return outline
}

// stepsPruneWouldAdd returns the descriptions of the steps in withPrune that remove access, and that p's plan lacks.
func (p *planner) stepsPruneWouldAdd(withPrune []stepOutline) (descriptions []string) {
	plannedCount := map[string]int{}
	for _, s := range p.steps {
		plannedCount[s.Description]++
	}

	// Cancel each step against an equal one in the current plan. A negative count means that only --prune has the step.
	for _, s := range withPrune {
		plannedCount[s.description]--
		if s.revokes && plannedCount[s.description] < 0 {
			descriptions = append(descriptions, s.description)
		}
	}
	return descriptions
}

// missingFromFile describes the rooms, and the accounts with users, that exist in the cluster but not in the file. Even
// --prune doesn't touch them. With --strict, it also lists single sign-on if the file omits it.
func (p *planner) missingFromFile() (descriptions []string) {
	for _, r := range p.Rooms {
		if _, isInFile := p.file.Rooms[r.Room]; !isInFile && r.Status == bus.RoomActive && !p.isSelfTestRoom(r) {
			descriptions = append(descriptions, "room "+string(r.Room))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(p.accountsMissingFromFile())) {
		descriptions = append(descriptions, "account "+string(name))
	}
	if p.opts.Strict && p.file.SSO == nil && p.SSO.Issuer != "" {
		descriptions = append(descriptions, "single sign-on")
	}
	return descriptions
}

// accountsMissingFromFile returns, for each account that the file doesn't mention, the users and single sign-on groups
// that have a grant for it.
func (p *planner) accountsMissingFromFile() map[bus.AppAccount][]string {
	holders := map[bus.AppAccount][]string{}
	if p.file.Version < accessfile.Version3 && !p.opts.Strict {
		return holders // this file version can't mention any account
	}

	for _, g := range p.Grants {
		if _, isInFile := p.file.Accounts[g.Account]; !isInFile && p.isPrunable(g) {
			holders[g.Account] = append(holders[g.Account], string(g.Handle))
		}
	}

	// The single sign-on groups count only if the file manages single sign-on.
	for _, group := range p.plannedSSO.Groups {
		for _, granted := range group.Accounts {
			if _, isInFile := p.file.Accounts[granted.Account]; !isInFile && p.file.SSO != nil {
				holders[granted.Account] = append(holders[granted.Account], "group "+group.Group)
			}
		}
	}
	return holders
}

// checkMissingFromFile handles the rooms and accounts in missing, which exist in the cluster but not in the file. With
// --strict, it rejects the plan. With --prune, it warns that the missing accounts keep their grants, because somebody
// who deletes an account's entry expects those to end.
func (p *planner) checkMissingFromFile(missing []string) {
	if p.opts.Strict && len(missing) > 0 {
		p.rejectPlan("the cluster has entries that are missing from the file: "+FormatNameList(missing),
			"copy their entries from the output of `unibusctl access export`. To revoke all grants for an account, give it an empty "+
				"entry and use --prune")
		return
	}

	if !p.opts.Prune {
		return
	}
	holders := p.accountsMissingFromFile()
	for _, name := range slices.Sorted(maps.Keys(holders)) {
		slices.Sort(holders[name])
		p.warnings = append(p.warnings, fmt.Sprintf(
			"account %s is not in the file, so these keep it: %s. To end that, write %s: {} under accounts; --strict refuses such a file",
			name, FormatNameList(holders[name]), name))
	}
}
