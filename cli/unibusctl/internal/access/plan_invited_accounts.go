package access

import (
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// This file plans the accounts of users who haven't joined yet, and get their grants from a personal invite.

// invitableRights returns the permissions of an entry, if a personal invite can grant exactly what it says. An invite can't store
// a grant's expiry or connection limit.
func (p *planner) invitableRights(key grantKey) (_ bus.AccountRights, ok bool) {
	entry, isListed := p.file.Accounts[key.account].Users[key.user]
	rights, err := entry.rights() // planGrant reports the error
	hasOnlyRights := (entry.Expires == "" || entry.Expires == "never") && entry.Then == nil && entry.MaxConnections == nil
	return rights, isListed && err == nil && hasOnlyRights && p.Level >= stream.Level12
}

// addInvitedAccounts gives a new personal invite the accounts that the file lists for its user.
func (p *planner) addInvitedAccounts(i *bus.NewInvite) {
	for _, name := range slices.Sorted(maps.Keys(p.file.Accounts)) {
		rights, ok := p.invitableRights(grantKey{name, i.Handle})
		if !ok {
			continue
		}
		p.checkAccountUsable(name)
		i.Accounts = append(i.Accounts, bus.AccountAccess{Account: name, AccountRights: rights})
		if p.file.Users[i.Handle].DefaultAccount == name {
			i.DefaultAccount = name
		}
	}
}

// isGrantedByInvite reports whether a user who hasn't joined yet will get all that an entry says from their invite.
func (p *planner) isGrantedByInvite(key grantKey) bool {
	if p.needsInvite(key.user) {
		_, ok := p.invitableRights(key)
		return ok
	}
	wantsDefault := p.file.Users[key.user].DefaultAccount == key.account
	matches := func(given bus.AccountAccess) bool {
		return given.Account == key.account && p.matchesEntry(given, key.user)
	}
	return slices.ContainsFunc(p.keptInvites, func(i bus.InviteInfo) bool {
		return i.Handle == key.user && slices.ContainsFunc(i.Accounts, matches) && (!wantsDefault || i.DefaultAccount == key.account)
	})
}

// keptInviteRights returns the permissions that h gets for an account from an open invite that the plan keeps.
func (p *planner) keptInviteRights(name bus.AppAccount, h bus.Handle) (_ bus.AccountRights, ok bool) {
	for _, i := range p.keptInvites {
		for _, given := range i.Accounts {
			if i.Handle == h && given.Account == name {
				return given.For(h), true
			}
		}
	}
	return bus.AccountRights{}, false
}

func (p *planner) matchesEntry(given bus.AccountAccess, h bus.Handle) bool {
	rights, ok := p.invitableRights(grantKey{given.Account, h})
	return ok && rights.For(h).Equal(given.For(h))
}

// invitedAccountsContradictFile is the part of inviteContradictsFile that compares accounts.
func (p *planner) invitedAccountsContradictFile(i bus.InviteInfo) bool {
	if p.file.Version < fullVersion {
		return false
	}
	if i.DefaultAccount != "" && i.DefaultAccount != p.file.Users[i.Handle].DefaultAccount {
		return true
	}
	return slices.ContainsFunc(i.Accounts, func(given bus.AccountAccess) bool {
		account, isNamed := p.file.Accounts[given.Account]
		if _, isListed := account.Users[i.Handle]; !isListed {
			return isNamed && p.opts.Prune
		}
		return !p.matchesEntry(given, i.Handle)
	})
}
