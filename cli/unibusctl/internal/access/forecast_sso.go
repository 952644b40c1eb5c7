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
	for username, u := range p.existingUsers {
		if u.Kind().UsesSSO() {
			handles = append(handles, username)
		}
	}
	slices.Sort(handles)
	return handles
}

// simulateSSOChange forecasts a single sign-on user's access under the new settings, want. It updates snapshot, the
// planner's model of that user, with the role, expiry, rooms and accounts that their groups will give.
func (p *planner) simulateSSOChange(snapshot *userSnapshot, want bus.SSOSettings) {
	if snapshot.User.Status == bus.Revoked { // by an earlier step
		return
	}

	identity := snapshot.User.Account
	snapshot.newSSO = &want
	applyGroupRole(&snapshot.User, want)
	if !identity.BelongsTo(want) { // from another provider: the user keeps their rooms and grants until their access expires
		return
	}
	if !isExpiredAt(snapshot.User.ExpiresAt, p.Now) {
		snapshot.User.ExpiresAt = new(identity.Expiry(want))
	}

	p.applyGroupRooms(snapshot, want.RoomsOf(identity.Groups))
	p.applyGroupAccounts(snapshot, want)
}

// applyGroupRole recomputes u's role under the given single sign-on settings. A user whose own role is member becomes
// an auditor if one of their groups gives that role. Everybody else gets their own role.
func applyGroupRole(u *bus.UserInfo, settings bus.SSOSettings) {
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

// applyGroupRooms simulates the effect of single sign-on groups on a user's room memberships, in snapshot. groupRoles
// has the role that the groups now give in each room. Manual decisions take precedence over the groups. It modifies
// groupRoles.
func (p *planner) applyGroupRooms(snapshot *userSnapshot, groupRoles map[bus.RoomID]bus.RoomRole) {
	// The loop below visits only the rooms in groupRoles. So add the rooms that a group used to give and no longer
	// does, with an empty role. The assignment looks redundant, but creates the missing key.
	for roomID, existing := range snapshot.memberships {
		if existing.isByGroup && groupRoles[roomID] == "" {
			groupRoles[roomID] = ""
		}
	}

	for roomID, role := range groupRoles {
		current, isMember := snapshot.memberships[roomID]
		if !isMember { // start a membership, with any topic limits from an earlier one
			current = activeMembership{membership{topics: p.formerTopics(roomID, snapshot.User.Handle)}, true /* isByGroup */}
		}

		// Groups don't affect a member who was added manually, or a user who was removed manually or is otherwise
		// unable to join.
		if current.isByGroup && (isMember || p.mayJoinByGroup(snapshot.User, roomID)) {
			snapshot.setMembership(roomID, current.withGroupRole(role))
		}
	}
}

// withGroupRole returns m, a membership from single sign-on groups, as it is once the groups give role. An empty role
// means that they no longer give the room.
func (m activeMembership) withGroupRole(role bus.RoomRole) activeMembership {
	if m.topics != nil && role == bus.Owner { // an owner cannot be limited
		role = bus.Writer
	}

	// A higher temporary role stays until it expires, and the groups' role follows it.
	if m.until != nil && m.role.Rank() > role.Rank() {
		m.afterwards = role
		return m
	}
	return activeMembership{membership{role: role, topics: topicsFor(role, m.topics)}, true /* isByGroup */}
}

// mayJoinByGroup reports whether a single sign-on group can add u to a room that u isn't a member of. It can't if u has
// a default account, or was removed from the room manually, which overrules all groups.
func (p *planner) mayJoinByGroup(u bus.UserInfo, roomID bus.RoomID) bool {
	givesRoom := func(g bus.SSOGroup) bool {
		return slices.Contains(u.Account.Groups, g.Group) && slices.ContainsFunc(g.Rooms, func(r bus.InvitedRoom) bool { return r.Room == roomID })
	}

	// If u is out of the room although their current groups give it, somebody removed u manually. The API shows no
	// other trace of such a removal, so assume that there was none in every other case.
	wasRemoved := u.Account.BelongsTo(p.SSO) && slices.ContainsFunc(p.SSO.Groups, givesRoom) &&
		p.lastMembership(roomID, u.Handle).Status == bus.Removed
	return u.DefaultAccount == "" && !wasRemoved
}

// applyGroupAccounts simulates how new single sign-on settings change a user's grants for application accounts, in
// snapshot. It does not change grants that were given or revoked manually.
func (p *planner) applyGroupAccounts(snapshot *userSnapshot, newSettings bus.SSOSettings) {
	oldGrants := map[bus.AppAccount]bus.GrantInfo{}
	for _, g := range snapshot.Grants {
		oldGrants[g.Account] = g
	}

	// Remove all grants that came from groups, and add them again from the new settings.
	snapshot.Grants = slices.DeleteFunc(snapshot.Grants, func(g bus.GrantInfo) bool { return g.GrantedBy == bus.SSOActor })
	for _, fromGroups := range newSettings.AccountsOf(snapshot.User.Account.Groups) {
		fromGroups.AccountRights = fromGroups.For(snapshot.User.Handle) // fills in the username placeholder
		userGrant, hasGrant := oldGrants[fromGroups.Account]            // zero if the user had none
		oldGroupPermissions, wasGivenByGroup := groupPermissions(p.SSO, snapshot.User, fromGroups.Account)

		switch {
		// Leave manual decisions alone.
		case hasGrant && userGrant.GrantedBy != bus.SSOActor, // granted manually
			!hasGrant && wasGivenByGroup: // the old settings gave it, so it must have been revoked manually
			continue
		case userGrant.Limited && oldGroupPermissions.Includes(fromGroups.AccountRights):
			// An admin has limited this user's grant, and the groups give nothing new. So the user gets what both their
			// old grant and the groups allow. Intersect alone would drop patterns that overlap only in part, such as
			// a.*.c and a.b.>, so WithOverlaps first adds their common part.
			userGrant.AccountRights = fromGroups.Intersect(userGrant.WithOverlaps(fromGroups.AccountRights))
		default:
			// The user gets all that the groups give. For a limited user that may be too much, but the API doesn't show
			// how the limits would apply to new permissions.
			userGrant.AccountAccess = fromGroups
		}

		userGrant.GrantedBy = bus.SSOActor
		userGrant.Default = snapshot.User.DefaultAccount == fromGroups.Account
		snapshot.setGrant(userGrant)
	}
}

// groupPermissions returns the permissions in account that u's single sign-on groups give under settings. isGiven is
// false if they give none.
func groupPermissions(settings bus.SSOSettings, u bus.UserInfo, account bus.AppAccount) (_ bus.AccountRights, isGiven bool) {
	if u.Account == nil || !u.Account.BelongsTo(settings) { // u.Account is the user's single sign-on identity, which must be from this provider
		return bus.AccountRights{}, false
	}
	for _, granted := range settings.AccountsOf(u.Account.Groups) {
		if granted.Account == account {
			return granted.For(u.Handle), true // fills in the username placeholder
		}
	}
	return bus.AccountRights{}, false
}

// describeGroupChanges returns a line for each thing that a single sign-on group loses when the settings change from
// have to want, and for each pattern that its grants gain or lose. It returns nil if the provider changes.
func (p *planner) describeGroupChanges(have, want bus.SSOSettings) (lines []string) {
	if have.Issuer != want.Issuer || have.Client != want.Client {
		return nil
	}
	for _, oldGroup := range have.Groups {
		index := slices.IndexFunc(want.Groups, func(g bus.SSOGroup) bool { return g.Group == oldGroup.Group })
		if index < 0 {
			lines = append(lines, fmt.Sprintf("group %s may no longer sign in", oldGroup.Group))
			continue
		}

		// Compare the group's access as if it were a user's, and drop what is new: describeSSOGains reports that.
		effect := effectOf(snapshotOfGroup(oldGroup), snapshotOfGroup(want.Groups[index]), p.Now)
		effect.Rooms = slices.DeleteFunc(effect.Rooms, func(d RoomDiff) bool { return d.Before == "" })
		effect.Grants = slices.DeleteFunc(effect.Grants, func(d bus.GrantDiff) bool { return d.Before == nil })
		effect.LosesAccess = false        // a group isn't a user who could lose all access
		if oldGroup.Role != bus.Auditor { // only an auditor group has a role to lose
			effect.Role = nil
		}
		lines = append(lines, describePermissionChanges("group "+oldGroup.Group, effect, "")...)
	}
	return lines
}

// snapshotOfGroup returns the access that g gives, as if the group were a user.
func snapshotOfGroup(g bus.SSOGroup) userSnapshot {
	return userSnapshot{}.edited(func(h *userSnapshot) {
		h.User = bus.UserInfo{Status: bus.Active, Role: bus.Member}
		if g.Role == bus.Auditor {
			h.User.Role = g.Role
		}
		for _, r := range g.Rooms {
			h.setMembership(r.Room, activeMembership{role: r.Role})
		}
		for _, granted := range g.Accounts {
			h.setGrant(bus.GrantInfo{AccountAccess: granted})
		}
	})
}

// relatedRooms returns the additional rooms whose member lists must be loaded to plan the access file f. The file
// doesn't name their members, but can still change them, in two ways:
//   - A single sign-on group gives the room, and the file changes the groups.
//   - The room automatically admits the members of another room, its GrantTo, whose members may change. For example, if
//     "prod" has GrantTo "oncall", a user who is removed from "oncall" also loses a role in "prod" that they got that
//     way.
func (s State) relatedRooms(f File) []bus.RoomID {
	// Collect the rooms that groups give, now or according to the file. A file without an sso section leaves the groups
	// as they are, so then there are none to consider.
	isGroupRoom := map[bus.RoomID]bool{}
	if f.SSO != nil {
		for _, g := range s.SSO.Groups {
			for _, r := range g.Rooms {
				isGroupRoom[r.Room] = true
			}
		}
		for _, rooms := range f.SSO.Groups {
			for id := range rooms {
				isGroupRoom[id] = true
			}
		}
	}

	related := map[bus.RoomID]bool{}
	for _, r := range s.Rooms {
		_, trustsRoomInFile := f.Rooms[r.GrantTo]
		if hasUnloadedMembers(r) && (isGroupRoom[r.Room] || isGroupRoom[r.GrantTo] || trustsRoomInFile) {
			related[r.Room] = true
		}
	}
	return slices.Sorted(maps.Keys(related))
}
