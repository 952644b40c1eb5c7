package accessplan

import (
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
)

// This file plans the accounts of users who haven't joined yet, and get their grants from a personal invite.

// invitablePermissions returns the permissions in a user's entry for an account. ok is true only if a personal invite
// can grant exactly what the entry says. An invite can't store a grant's connection limit, and only the invite of a
// home user can store its expiry.
func (p *planner) invitablePermissions(key grantKey) (_ bus.AccountRights, ok bool) {
	entry, isListed := p.file.Accounts[key.account].Users[key.user]
	permissions, err := entry.Permissions() // planGrant reports the error
	isExpiryInvitable := entry.Expires == "" || entry.Expires == "never" || p.Account != ""
	hasOnlyPermissions := isExpiryInvitable && entry.Then == nil && entry.MaxConnections == nil
	return permissions, isListed && err == nil && hasOnlyPermissions
}

// addInvitedAccounts gives a new personal invite the accounts that the file lists for its user.
func (p *planner) addInvitedAccounts(invite *bus.NewInvite) {
	for _, name := range slices.Sorted(maps.Keys(p.file.Accounts)) {
		permissions, ok := p.invitablePermissions(grantKey{name, invite.Handle})
		if !ok {
			continue
		}
		p.checkAccountUsable(name)
		p.checkAccessIsNamed(name, "user "+string(invite.Handle), permissions)
		invite.Accounts = append(invite.Accounts, bus.AccountAccess{Account: name, AccountRights: permissions})
		if p.file.Users[invite.Handle].DefaultAccount == name {
			invite.DefaultAccount = name
		}
	}
}

// isGrantedByInvite reports whether a user who hasn't joined yet will get everything in their entry for an account from
// their invite: either the one that the plan creates, or an open one that it keeps.
func (p *planner) isGrantedByInvite(key grantKey) bool {
	if p.needsInvite(key.user) {
		_, ok := p.invitablePermissions(key)
		return ok
	}

	wantsDefault := p.file.Users[key.user].DefaultAccount == key.account
	matches := func(granted bus.AccountAccess) bool {
		return granted.Account == key.account && p.matchesEntry(granted, key.user)
	}
	return slices.ContainsFunc(p.keptInvites, func(i bus.InviteInfo) bool {
		return i.Handle == key.user && slices.ContainsFunc(i.Accounts, matches) && (!wantsDefault || i.DefaultAccount == key.account)
	})
}

// keptInvitePermissions returns the permissions that a user gets for an account from an open invite that the plan
// keeps.
func (p *planner) keptInvitePermissions(name bus.AppAccount, username bus.Handle) (_ bus.AccountRights, ok bool) {
	for _, i := range p.keptInvites {
		for _, granted := range i.Accounts {
			if i.Handle == username && granted.Account == name {
				return granted.For(username), true
			}
		}
	}
	return bus.AccountRights{}, false
}

// matchesEntry reports whether the account access that an invite grants is exactly what the file lists for the user.
func (p *planner) matchesEntry(given bus.AccountAccess, username bus.Handle) bool {
	rights, ok := p.invitablePermissions(grantKey{given.Account, username})
	return ok && rights.For(username).Equal(given.For(username))
}

// invitedAccountsContradictFile reports whether an open personal invite gives a default account or a grant that differs
// from the file, or a grant that --prune would revoke. Such an invite must be withdrawn.
func (p *planner) invitedAccountsContradictFile(invite bus.InviteInfo) bool {
	if p.file.Version < accessfile.Version3 {
		return false // this file version doesn't manage accounts
	}
	if invite.DefaultAccount != "" && invite.DefaultAccount != p.file.Users[invite.Handle].DefaultAccount {
		return true
	}

	return slices.ContainsFunc(invite.Accounts, func(granted bus.AccountAccess) bool {
		account, isInFile := p.file.Accounts[granted.Account]
		if _, isListed := account.Users[invite.Handle]; !isListed {
			return isInFile && p.opts.Prune
		}
		return !p.matchesEntry(granted, invite.Handle)
	})
}
