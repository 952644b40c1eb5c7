package bus

import (
	"fmt"
	"iter"
	"slices"
)

// GroupLoss is a grant of a single sign-on group that a member does not get, because the grant of another of their
// groups takes precedence. The permissions of groups are not merged: see [SSOSettings.AccountsOf].
type GroupLoss struct {
	Lost        AccountAccess
	Group       string
	OverruledBy string
}

// String returns words such as "in account shop, a member of analysts and dev loses the grant of dev: subscribe-only".
func (l GroupLoss) String() string {
	return fmt.Sprintf("in account %s, a member of %s and %s loses the grant of %s: %s",
		l.Lost.Account, l.OverruledBy, l.Group, l.Group, l.Lost.AccountRights)
}

// LossesOf returns the grants that a member of all the given single sign-on groups does not get in full. Only one
// group's grant applies to each account, so the other groups' grants are lost unless that one includes them.
func (s SSOSettings) LossesOf(groups []string) (losses []GroupLoss) {
	memberGroups := selectWhere(s.Groups, func(g SSOGroup) bool { return slices.Contains(groups, g.Group) })

	// For each account, find the group whose grant was chosen. Then list the other groups' grants that it doesn't
	// include.
	for _, chosen := range s.AccountsOf(groups) {
		isChosen := func(a AccountAccess) bool { return a.Account == chosen.Account && a.Equal(chosen.AccountRights) }
		winnerIndex := slices.IndexFunc(memberGroups, func(g SSOGroup) bool { return slices.ContainsFunc(g.Accounts, isChosen) })

		for _, g := range memberGroups {
			for _, granted := range g.Accounts {
				if granted.Account == chosen.Account && !isChosen(granted) && !chosen.Includes(granted.AccountRights) {
					losses = append(losses, GroupLoss{granted, g.Group, memberGroups[winnerIndex].Group})
				}
			}
		}
	}
	return losses
}

// LossesOfPairs yields, for every pair of single sign-on groups, the grants that a member of both would lose because
// only one group's grant applies to each account. It is an iterator because there can be thousands of pairs.
func (s SSOSettings) LossesOfPairs() iter.Seq[GroupLoss] {
	return func(yield func(GroupLoss) bool) {
		for i, first := range s.Groups {
			for _, second := range s.Groups[i+1:] {
				pair := SSOSettings{Groups: []SSOGroup{first, second}}
				for _, loss := range pair.LossesOf([]string{first.Group, second.Group}) {
					if !yield(loss) {
						return
					}
				}
			}
		}
	}
}
