package access

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// OwnerNames returns who owns account, or is due to: the sorted usernames of those with a personal ownership, followed
// by "group NAME" for each single sign-on group. It includes suspended and expired users, who may return.
func OwnerNames(s State, account bus.AppAccount) (names []string) {
	for u := range UsersOfAccount(s, account) {
		isPersonal := func(p record.GrantPeriod) bool { return p.Owner && !p.IsByGroup() }
		if u.Status != bus.Revoked && slices.ContainsFunc(u.GrantPeriods(account, s.Now), isPersonal) {
			names = append(names, string(u.Handle))
		}
	}
	slices.Sort(names)

	sso, _ := SSO(s)
	for _, group := range sso.Groups {
		if slices.ContainsFunc(group.Accounts, func(a bus.AccountAccess) bool { return a.Account == account && a.Owner }) {
			names = append(names, "group "+group.Group)
		}
	}
	return names
}
