package change

import (
	"cmp"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/transition"
)

// This file applies the rule against unnamed access to the permissions that invites and single sign-on groups give.

// UnnamedAccess describes what rights allows without naming it, such as "publish to every subject that isn't denied".
// What the permissions in held allow doesn't count. It returns "" if there is nothing.
func UnnamedAccess(rights bus.AccountRights, held ...bus.AccountRights) string {
	return transition.DescribeUnnamedRights(rights, held...)
}

// namedInviteAccounts returns the accounts of a new invite in the form in which they are stored. It returns an error if
// one of them gives access that it doesn't name.
func namedInviteAccounts(invite bus.NewInvite, now time.Time) ([]bus.AccountAccess, error) {
	accounts := slices.Clone(invite.Accounts)
	for i, granted := range accounts {
		username := cmp.Or(invite.Handle, bus.HandlePlaceholder)
		if _, err := PreviewFirstGrant(granted.Account, username, bus.GrantChange{Rights: &granted.AccountRights}, now); err != nil {
			return nil, err
		}
		accounts[i].AccountRights = granted.WithImplicitAllowAll()
	}
	return accounts, nil
}

// namedGroupAccounts returns the accounts of a single sign-on group in the form in which they are stored. It returns an
// error if one of them gives access that it doesn't name, and that the group doesn't give in the stored settings.
func namedGroupAccounts(group bus.SSOGroup, stored bus.SSOSettings) ([]bus.AccountAccess, error) {
	var storedAccounts []bus.AccountAccess
	if i := slices.IndexFunc(stored.Groups, func(g bus.SSOGroup) bool { return g.Group == group.Group }); i >= 0 {
		storedAccounts = stored.Groups[i].Accounts
	}

	accounts := slices.Clone(group.Accounts)
	for i, granted := range accounts {
		var held []bus.AccountRights
		if n := slices.IndexFunc(storedAccounts, func(a bus.AccountAccess) bool { return a.Account == granted.Account }); n >= 0 {
			held = append(held, storedAccounts[n].AccountRights)
		}

		switch unnamed := UnnamedAccess(granted.AccountRights, held...); {
		case unnamed != "":
			return nil, bus.E(bus.Conflict, "no access was granted, because in account %s, group %s would be able to %s, which the request doesn't name",
				granted.Account, group.Group, unnamed).
				WithReason(bus.ReasonUnnamedAccess).WithHint("for both publish and subscribe, allow some subjects, or allow or deny the pattern >")
		case len(held) > 0 && held[0].Equal(granted.AccountRights):
			accounts[i].AccountRights = held[0]
		default:
			accounts[i].AccountRights = granted.WithImplicitAllowAll()
		}
	}
	return accounts, nil
}
