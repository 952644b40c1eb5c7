package access

import (
	"fmt"
	"maps"
	"slices"

	"unibus.internal/bus"
)

// This file predicts what new settings of single sign-on do to the people who have signed in.

// ssoUsers returns the users of single sign-on, sorted.
func (p *planner) ssoUsers() (handles []bus.Handle) {
	for h, u := range p.existingUsers {
		if u.Kind().UsesSSO() {
			handles = append(handles, h)
		}
	}
	slices.Sort(handles)
	return handles
}

// followSSO gives h the access that the user's groups give under the settings want.
func (p *planner) followSSO(h *holdings, want bus.SSOSettings) {
	if h.User.Status == bus.Revoked { // by an earlier step
		return
	}
	account := h.User.Account
	h.newSSO = &want
	followGroupRole(&h.User, want)
	if !account.BelongsTo(want) { // they keep their rooms and grants until their access expires
		return
	}
	if !endsBy(h.User.ExpiresAt, p.Now) {
		h.User.ExpiresAt = new(account.Expiry(want))
	}
	roles := map[bus.RoomID]bus.RoomRole{}
	for _, g := range want.Groups {
		if !slices.Contains(account.Groups, g.Group) {
			continue
		}
		for _, r := range g.Rooms {
			if r.Role.Rank() > roles[r.Room].Rank() {
				roles[r.Room] = r.Role
			}
		}
	}
	p.followGroupRooms(h, roles)
	p.followGroupAccounts(h, want)
}

// followGroupRole makes u an auditor if u's own role is member and a group gives that role under these settings. Otherwise it leaves
// u with their own role.
func followGroupRole(u *bus.UserInfo, settings bus.SSOSettings) {
	u.Role = ownRole(*u)
	u.RoleGroup = ""
	if u.Role != bus.Member || !u.Kind().UsesSSO() || !u.Account.BelongsTo(settings) {
		return
	}
	for _, g := range settings.Groups {
		if g.Role == bus.Auditor && slices.Contains(u.Account.Groups, g.Group) {
			u.Role = bus.Auditor
			u.RoleGroup = g.Group
			return
		}
	}
}

// followGroupRooms gives h the roles that the user's groups give. It does not change memberships that were given by hand.
func (p *planner) followGroupRooms(h *holdings, roles map[bus.RoomID]bus.RoomRole) {
	for id, s := range h.seats {
		if s.isByGroup && roles[id] == "" {
			roles[id] = ""
		}
	}
	for id, role := range roles {
		s, isMember := h.seats[id]
		if !isMember {
			s = seat{membership{topics: p.formerTopics(id, h.User.Handle)}, true}
		}
		if s.topics != nil && role == bus.Owner { // an owner cannot be limited
			role = bus.Writer
		}
		switch {
		case !s.isByGroup, !isMember && !p.mayJoinByGroup(h.User, id):
		case s.until != nil && s.role.Rank() > role.Rank():
			s.afterwards = role
			h.setSeat(id, s)
		default:
			h.setSeat(id, seat{membership{role: role, topics: s.topics}, true})
		}
	}
}

// mayJoinByGroup reports whether a group can add u to room id, of which u is not a member. If u's groups give
// that room already, somebody has removed u by hand, and that overrules all groups. The API shows no other
// trace of such a removal, so in doubt the result is true.
func (p *planner) mayJoinByGroup(u bus.UserInfo, id bus.RoomID) bool {
	givesRoom := func(g bus.SSOGroup) bool {
		return slices.Contains(u.Account.Groups, g.Group) && slices.ContainsFunc(g.Rooms, func(r bus.InvitedRoom) bool { return r.Room == id })
	}
	wasRemoved := u.Account.BelongsTo(p.SSO) && slices.ContainsFunc(p.SSO.Groups, givesRoom) && p.lastMembership(id, u.Handle).Status == bus.Removed
	return u.DefaultAccount == "" && !wasRemoved
}

// followGroupAccounts gives h the grants that the user's groups give. It does not change grants that were given
// or revoked by hand.
func (p *planner) followGroupAccounts(h *holdings, want bus.SSOSettings) {
	have := map[bus.AppAccount]bus.GrantInfo{}
	for _, g := range h.Grants {
		have[g.Account] = g
	}
	h.Grants = slices.DeleteFunc(h.Grants, func(g bus.GrantInfo) bool { return g.GrantedBy == bus.SSOActor })
	for _, given := range want.AccountsOf(h.User.Account.Groups) {
		given.AccountRights = given.For(h.User.Handle)
		g, hasGrant := have[given.Account]
		was, wasGiven := groupRights(p.SSO, h.User, given.Account)
		switch {
		case hasGrant && g.GrantedBy != bus.SSOActor, !hasGrant && wasGiven: // given by hand, or revoked by hand
			continue
		case g.Limited && was.Includes(given.AccountRights):
			g.AccountRights = given.Intersect(g.WithOverlaps(given.AccountRights))
		default: // the API does not show which of the new rights the user's limits exclude, so assume none
			g.AccountAccess = given
		}
		g.GrantedBy = bus.SSOActor
		g.Default = h.User.DefaultAccount == given.Account
		h.setGrant(g)
	}
}

// groupRights returns what the groups of u give in an account under these settings.
func groupRights(settings bus.SSOSettings, u bus.UserInfo, account bus.AppAccount) (_ bus.AccountRights, isGiven bool) {
	if u.Account == nil || !u.Account.BelongsTo(settings) {
		return bus.AccountRights{}, false
	}
	for _, given := range settings.AccountsOf(u.Account.Groups) {
		if given.Account == account {
			return given.For(u.Handle), true
		}
	}
	return bus.AccountRights{}, false
}

// describeGroupChanges returns a line for each thing that a group loses, and for each pattern of its grants that is added or
// removed. describeSSOGains has the rest.
func (p *planner) describeGroupChanges(have, want bus.SSOSettings) (lines []string) {
	if have.Issuer != want.Issuer || have.Client != want.Client {
		return nil
	}
	for _, was := range have.Groups {
		n := slices.IndexFunc(want.Groups, func(g bus.SSOGroup) bool { return g.Group == was.Group })
		if n < 0 {
			lines = append(lines, fmt.Sprintf("group %s may no longer sign in", was.Group))
			continue
		}
		e := effectOf(groupHoldings(was), groupHoldings(want.Groups[n]), p.Now)
		e.Rooms = slices.DeleteFunc(e.Rooms, func(d RoomDiff) bool { return d.Before == "" })
		e.Grants = slices.DeleteFunc(e.Grants, func(d bus.GrantDiff) bool { return d.Before == nil })
		e.LosesAccess = false
		if was.Role != bus.Auditor {
			e.Role = nil
		}
		lines = append(lines, describePermissionChanges("group "+was.Group, e, "")...)
	}
	return lines
}

// groupHoldings returns the access that g gives, as if the group were a user.
func groupHoldings(g bus.SSOGroup) holdings {
	return holdings{}.edited(func(h *holdings) {
		h.User = bus.UserInfo{Status: bus.Active, Role: bus.Member}
		if g.Role == bus.Auditor {
			h.User.Role = g.Role
		}
		for _, r := range g.Rooms {
			h.setSeat(r.Room, seat{membership: membership{role: r.Role}})
		}
		for _, given := range g.Accounts {
			h.setGrant(bus.GrantInfo{AccountAccess: given})
		}
	})
}

// relatedRooms returns the rooms in which f can change a membership without naming it: the rooms that groups give, and the rooms
// that admit the members of a room in f.
func (s State) relatedRooms(f File) []bus.RoomID {
	byGroup := map[bus.RoomID]bool{}
	if f.SSO != nil {
		for _, g := range s.SSO.Groups {
			for _, r := range g.Rooms {
				byGroup[r.Room] = true
			}
		}
		for _, rooms := range f.SSO.Groups {
			for id := range rooms {
				byGroup[id] = true
			}
		}
	}
	related := map[bus.RoomID]bool{}
	for _, r := range s.Rooms {
		_, trustsNamed := f.Rooms[r.GrantTo]
		if isUnread(r) && (byGroup[r.Room] || byGroup[r.GrantTo] || trustsNamed) {
			related[r.Room] = true
		}
	}
	return slices.Sorted(maps.Keys(related))
}
