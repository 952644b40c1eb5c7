package access

import (
	"maps"
	"slices"

	"unibus.internal/bus"
)

// This file finds what the cluster has beyond the file.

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
		}
	}
	return steps
}

// unnamed returns the rooms, and the accounts with users, that not even Options.Prune touches, because the file does not name them.
func (p *planner) unnamed() (things []string) {
	for _, r := range p.Rooms {
		if _, named := p.file.Rooms[r.Room]; !named && r.Status == bus.RoomActive {
			things = append(things, "room "+string(r.Room))
		}
	}
	accounts := map[string]bool{}
	for _, g := range p.Grants {
		if _, named := p.file.Accounts[g.Account]; !named && p.isPrunable(g) {
			accounts["account "+string(g.Account)] = true
		}
	}
	return append(things, slices.Sorted(maps.Keys(accounts))...)
}
