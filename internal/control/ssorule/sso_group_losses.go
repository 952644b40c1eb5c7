package ssorule

import (
	"iter"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/lists"
	"unibus.internal/internal/control/natsperm"
)

// LossesOf returns the grants that a member of all the given single sign-on groups does not get in full. Only one
// group's grant applies to each account, so the other groups' grants are lost unless that one includes them.
func LossesOf(s bus.SSOSettings, groups []string) (losses []bus.GroupLoss) {
	memberGroups := lists.Filter(s.Groups, func(g bus.SSOGroup) bool { return slices.Contains(groups, g.Group) })

	// For each account, find the group whose grant was chosen. Then list the other groups' grants that it doesn't
	// include.
	for _, chosen := range AccountsOf(s, groups) {
		isChosen := func(a bus.AccountAccess) bool { return a.Account == chosen.Account && a.Equal(chosen.AccountRights) }
		winnerIndex := slices.IndexFunc(memberGroups, func(g bus.SSOGroup) bool { return slices.ContainsFunc(g.Accounts, isChosen) })

		for _, g := range memberGroups {
			for _, granted := range g.Accounts {
				if granted.Account == chosen.Account && !isChosen(granted) && !natsperm.Includes(chosen.AccountRights, granted.AccountRights) {
					losses = append(losses, bus.GroupLoss{Lost: granted, Group: g.Group, OverruledBy: memberGroups[winnerIndex].Group})
				}
			}
		}
	}
	return losses
}

// LossesOfPairs yields, for every pair of single sign-on groups, the grants that a member of both would lose because
// only one group's grant applies to each account. It is an iterator because there can be thousands of pairs.
func LossesOfPairs(s bus.SSOSettings) iter.Seq[bus.GroupLoss] {
	return func(yield func(bus.GroupLoss) bool) {
		for i, first := range s.Groups {
			for _, second := range s.Groups[i+1:] {
				pair := bus.SSOSettings{Groups: []bus.SSOGroup{first, second}}
				for _, loss := range LossesOf(pair, []string{first.Group, second.Group}) {
					if !yield(loss) {
						return
					}
				}
			}
		}
	}
}
