package bus

import (
	"fmt"
	"iter"
	"slices"
)

// GroupLoss is a grant of one single sign-on group that its member does not get, because another of their groups decides. The
// rights of groups are not joined: see [SSOSettings.AccountsOf].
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

// LossesOf returns the grants of these groups that a member of all of them does not get in full.
func (s SSOSettings) LossesOf(groups []string) (losses []GroupLoss) {
	joined := selectWhere(s.Groups, func(g SSOGroup) bool { return slices.Contains(groups, g.Group) })
	for _, chosen := range s.AccountsOf(groups) {
		isChosen := func(a AccountAccess) bool { return a.Account == chosen.Account && a.Equal(chosen.AccountRights) }
		winner := slices.IndexFunc(joined, func(g SSOGroup) bool { return slices.ContainsFunc(g.Accounts, isChosen) })
		for _, g := range joined {
			for _, given := range g.Accounts {
				if given.Account == chosen.Account && !isChosen(given) && !chosen.Includes(given.AccountRights) {
					losses = append(losses, GroupLoss{given, g.Group, joined[winner].Group})
				}
			}
		}
	}
	return losses
}

// LossesOfPairs yields what a member of any two groups loses. There can be thousands of pairs.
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
