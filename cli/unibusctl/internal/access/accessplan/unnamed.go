package accessplan

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/natsperm"
)

// This file finds the entries that the cluster would reject for giving access that they don't name, so that apply stops
// before its first step. An entry that gives nothing new is always accepted.

// checkAccessIsNamed records a problem if permissions allow something that they don't name, and that none of held
// allows. holder says whose entry has the permissions, such as "user bob".
func (p *planner) checkAccessIsNamed(account bus.AppAccount, holder string, permissions bus.AccountRights, held ...bus.AccountRights) {
	unnamed := change.UnnamedAccess(permissions, held...)
	if unnamed == "" {
		return
	}
	p.addProblem(`account %s, %s: the entry would let them %s, which it doesn't name. Give both publish and subscribe `+
		`an allow list, which can be allow: [">"], or block one with deny: [">"]`, account, holder, unnamed)
}

// checkGrantIsNamed checks want, a user's entry, and the grant that follows it. current is the user's existing grant, or
// zero.
func (p *planner) checkGrantIsNamed(key grantKey, current, want bus.GrantInfo) {
	holder := "user " + string(key.user)
	hasOwnGrant := current.Account != "" && current.GrantedBy != bus.SSOActor

	// An entry may narrow the current permissions for as long as they last, or renew them.
	var held []bus.AccountRights
	endsInTime := want.Limited || (hasOwnGrant && !accessfile.ExpiresBefore(current.ExpiresAt, want.ExpiresAt))
	if endsInTime || (current.Account != "" && natsperm.Includes(want.AccountRights, current.AccountRights)) {
		held = append(held, current.AccountRights)
	}
	p.checkAccessIsNamed(key.account, holder, want.AccountRights, held...)

	if want.Afterwards == nil {
		return
	}
	var heldLater []bus.AccountRights
	if next := ownNextGrant(current); next != nil {
		heldLater = append(heldLater, next.AccountRights)
	} else if hasOwnGrant && !accessfile.ExpiresBefore(current.ExpiresAt, want.Afterwards.ExpiresAt) {
		heldLater = append(heldLater, current.AccountRights)
	}
	p.checkAccessIsNamed(key.account, holder+", then", want.Afterwards.AccountRights, heldLater...)
}

// checkGroupIsNamed checks the accounts that the file gives to a single sign-on group.
func (p *planner) checkGroupIsNamed(group bus.SSOGroup) {
	var current []bus.AccountAccess
	if i := slices.IndexFunc(p.SSO.Groups, func(g bus.SSOGroup) bool { return g.Group == group.Group }); i >= 0 {
		current = p.SSO.Groups[i].Accounts
	}

	for _, granted := range group.Accounts {
		entry, isInFile := p.file.Accounts[granted.Account].Groups[group.Group]
		permissions, err := entry.Permissions()
		if !isInFile || err != nil { // the group keeps this account unchanged, or planSSO reports the error
			continue
		}

		var held []bus.AccountRights
		if i := slices.IndexFunc(current, func(a bus.AccountAccess) bool { return a.Account == granted.Account }); i >= 0 {
			held = append(held, current[i].AccountRights)
		}
		p.setErrorLocation("accounts", granted.Account, "groups", group.Group)
		p.checkAccessIsNamed(granted.Account, "group "+group.Group, permissions, held...)
	}
}

// withExplicitAllowAll returns a copy of settings in which each group names the directions that it leaves open.
func withExplicitAllowAll(settings bus.SSOSettings) bus.SSOSettings {
	settings.Groups = slices.Clone(settings.Groups)
	for i, group := range settings.Groups {
		accounts := slices.Clone(group.Accounts)
		for n := range accounts {
			accounts[n].AccountRights = accounts[n].WithExplicitAllowAll()
		}
		settings.Groups[i].Accounts = accounts
	}
	return settings
}
