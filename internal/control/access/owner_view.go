package access

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// This file reduces what the records say about a user to what the owners of one application account may learn.

// IsKnownToOwner reports whether the owner with key k may learn that u exists. That is so for the present and former users of
// their accounts, and for any active user whom they could give access.
func IsKnownToOwner(s State, k bus.UserKey, u record.User) bool {
	if u.ActiveAt(s.Now) && u.Kind().MayConnect() && !u.Kind().HasHome() {
		return true
	}
	return slices.ContainsFunc(AccountsNamedBy(u), func(account bus.AppAccount) bool { return Owns(s, k, account) })
}

// UserAccessIn is like UserAccess, but describes u as if account were all that they had.
func UserAccessIn(s State, u record.User, account bus.AppAccount) bus.UserAccess {
	all := UserAccess(s, u)
	return bus.UserAccess{
		User:      UserInfoIn(all.User, account),
		Grants:    slices.DeleteFunc(all.Grants, func(g bus.GrantInfo) bool { return g.Account != account }),
		Tokens:    slices.DeleteFunc(all.Tokens, func(t bus.LoginTokenInfo) bool { return t.Account != account }),
		Workloads: slices.DeleteFunc(all.Workloads, func(w bus.WorkloadInfo) bool { return w.Account != account }),
	}
}

// UserInfoIn returns the identity and status of a user, without their quota or any other accounts than the given ones. It
// shows everyone as a member.
func UserInfoIn(u bus.UserInfo, accounts ...bus.AppAccount) bus.UserInfo {
	// List the fields to keep, so that a new one stays hidden.
	info := bus.UserInfo{
		SignPub: u.SignPub, NKey: u.NKey, Handle: u.Handle, Role: bus.Member, Status: u.Status, ExpiresAt: u.ExpiresAt, Expired: u.Expired,
		CreatedAt: u.CreatedAt, RevokedAt: u.RevokedAt, Machine: u.Machine, KeyDisabled: u.KeyDisabled,
	}
	if slices.Contains(accounts, u.Home) {
		info.Home = u.Home
	}
	if slices.Contains(accounts, u.DefaultAccount) {
		info.DefaultAccount = u.DefaultAccount
	}
	return info
}

// CredentialsIn returns the credentials in c that the owners of account manage: its tokens, workload logins and invites,
// and those of its home users who can use it. It may modify the lists in c.
func CredentialsIn(s State, c bus.Credentials, account bus.AppAccount) bus.Credentials {
	isOutside := func(username bus.Handle) bool {
		u, _, _ := s.UserByHandle(username)
		_, isGranted := u.GrantFor(account, s.Now)
		return u.Home != account || !isGranted
	}

	within := bus.Credentials{
		Tokens:        slices.DeleteFunc(c.Tokens, func(t bus.LoginTokenInfo) bool { return t.Account != account }),
		Workloads:     slices.DeleteFunc(c.Workloads, func(w bus.WorkloadInfo) bool { return w.Account != account }),
		Invites:       slices.DeleteFunc(c.Invites, func(i bus.InviteInfo) bool { return i.Home != account }),
		UnmarkedUsers: slices.DeleteFunc(c.UnmarkedUsers, isOutside),
	}
	for _, u := range c.Keys {
		if !isOutside(u.Handle) {
			within.Keys = append(within.Keys, UserInfoIn(u, account))
		}
	}
	return within
}
