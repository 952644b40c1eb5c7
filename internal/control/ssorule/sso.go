package ssorule

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/control/natsperm"
)

// AccountsOf returns the application accounts that a member of the given single sign-on groups gets. Permissions aren't
// merged: if several groups grant the same account, the first group in the settings wins, unless a later group's
// permissions include those chosen so far.
func AccountsOf(s bus.SSOSettings, groups []string) (accounts []bus.AccountAccess) {
	for _, group := range s.Groups {
		if !slices.Contains(groups, group.Group) {
			continue
		}

		for _, granted := range group.Accounts {
			i := slices.IndexFunc(accounts, func(a bus.AccountAccess) bool { return a.Account == granted.Account })
			switch {
			case i < 0:
				accounts = append(accounts, granted)
			case natsperm.Includes(granted.AccountRights, accounts[i].AccountRights):
				accounts[i] = granted
			}
		}
	}
	return accounts
}

// RoomsOf returns the role that a member of these groups gets in each room. If several groups give a room, the highest
// role wins.
func RoomsOf(s bus.SSOSettings, groups []string) map[bus.RoomID]bus.RoomRole {
	roles := map[bus.RoomID]bus.RoomRole{}
	for _, group := range s.Groups {
		if !slices.Contains(groups, group.Group) {
			continue
		}
		for _, r := range group.Rooms {
			if r.Role.Rank() > roles[r.Room].Rank() {
				roles[r.Room] = r.Role
			}
		}
	}
	return roles
}
