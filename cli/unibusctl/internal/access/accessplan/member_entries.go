package accessplan

import (
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
)

// This file parses a room's member list in an access file. It also handles entries that grant nothing, and members who
// have no entry.

// memberEntry is what a user's entry in a room's member list gives from now on. Its role is empty if the entry has
// expired, and leaves no role behind.
type memberEntry struct {
	accessfile.Membership
	hasExpiry bool // the entry has an "until", even if that time has passed
}

// parseMembers parses the member list in a room's entry, and returns the memberships that should be in effect now.
// hasOwner reports whether one of them is a permanent owner. owner is the first such owner who is already a user, or
// "".
func (p *planner) parseMembers(roomID bus.RoomID, want accessfile.Room) (members map[bus.Handle]memberEntry, owner bus.Handle, hasOwner bool) {
	members = map[bus.Handle]memberEntry{}
	for _, username := range slices.Sorted(maps.Keys(want.Members)) {
		p.setErrorLocation("rooms", roomID, "members", username)
		entry, err := p.parseMemberEntry(roomID, username, want.Members[username])
		if err != nil {
			p.addProblem("%s in %s: %v", username, roomID, err)
			continue
		}

		// An expired entry grants nothing, so it may outlive its user.
		if _, isInFile := p.file.Users[username]; entry.Role != "" && !isInFile && p.users[username].Handle == "" {
			p.addProblem("%s in %s: there is no such user in the cluster or in the file%s", username, roomID, p.suggestUser(username))
			continue
		}

		// An entry of the form "invited as ROLE" or "ROLE through ROOM" grants nothing itself. Skip it, unless it is an
		// invitation that the user has accepted.
		if entry.Invited || entry.Through != "" {
			if !p.checkDescriptiveEntry(roomID, username, entry.Membership) {
				continue
			}
			entry.Invited = false
		}

		members[username] = entry

		// A user who is revoked, or whom the file revokes, doesn't count as an owner.
		if u := p.users[username]; entry.PermanentRole() == bus.Owner && u.Status != bus.Revoked && p.file.Users[username].Status != bus.Revoked {
			hasOwner = true
			if owner == "" && u.Handle != "" { // an empty Handle means that the user hasn't joined yet
				owner = username
			}
		}
	}
	return members, owner, hasOwner
}

// parseMemberEntry parses one user's entry in a room's member list, and applies its expiry if that has passed.
func (p *planner) parseMemberEntry(roomID bus.RoomID, username bus.Handle, text accessfile.Member) (memberEntry, error) {
	m, err := accessfile.ParseMembership(text)
	if err != nil || m.Until == nil {
		return memberEntry{Membership: m}, err
	}
	if m.Afterwards == "" {
		m.Afterwards = p.roleFromReusableInvite(roomID, username, m)
	}

	switch hasExpired := accessfile.IsExpiredAt(m.Until, p.Now); {
	case hasExpired && m.Afterwards == "":
		m = accessfile.Membership{}
	case hasExpired, m.Afterwards == m.Role:
		m = accessfile.Membership{Role: m.Afterwards, Invited: m.Invited, Topics: m.Topics, AllTopics: m.AllTopics}
	case m.Afterwards.Rank() > m.Role.Rank():
		err = bus.E(bus.Invalid, "the role after `then` must be lower than %s, because a promotion cannot be scheduled", m.Role)
	}
	return memberEntry{m, true /* hasExpiry */}, err
}

// roleFromReusableInvite returns the role that a host has from its reusable invite, if the temporary entry merely
// promotes the host above it. The host then returns to that role. In all other cases it returns "".
func (p *planner) roleFromReusableInvite(roomID bus.RoomID, username bus.Handle, entry accessfile.Membership) bus.RoomRole {
	member, _ := p.findMember(p.rooms[roomID], username)
	member.Role = accessfile.MembershipOf(member).PermanentRole() // ignore any temporary role

	keepsTopics := !entry.SpecifiesTopics() || entry.Topics.Equal(member.Topics)
	if member.Role.Rank() < entry.Role.Rank() && keepsTopics && p.invitedRooms.gives(p.users[username], roomID, member) {
		return member.Role
	}
	return ""
}

// checkDescriptiveEntry handles an entry in a room's member list that only describes a state, and can't be brought
// about by a step. An exported access file has two such forms:
//   - "invited as writer": the user has been invited, and hasn't accepted yet.
//   - "writer through oncall": the user was admitted automatically, as a member of the room oncall.
//
// It returns true if the entry is an invitation that the user has accepted since. The caller then plans it as an
// ordinary membership. If the user has some other membership, --prune removes it, and otherwise a note says so.
func (p *planner) checkDescriptiveEntry(roomID bus.RoomID, username bus.Handle, want accessfile.Membership) bool {
	current, isMember := p.findMember(p.rooms[roomID], username)
	exported := want
	exported.AllTopics = false // an export doesn't spell that out

	// The user may have requested a lower role than when the file was exported.
	isWithinApproval := current.Through != "" && current.Through == want.Through && current.Afterwards == "" &&
		current.Role.Rank() <= want.Role.Rank() && want.Topics.Includes(current.Topics)

	switch {
	case want.Invited && current.Status == bus.Present && current.Through == "": // accepted, and not admitted automatically
		return true
	case !isMember:
		p.addNote("%s is not in room %s, and %q adds nobody: write only the role to add them", username, roomID, want)
	case exportMembership(current) == exported.String(), isWithinApproval: // the entry covers the membership
	case p.opts.Prune:
		p.planRemoveMember(roomID, current)
	default:
		p.addManualFix("%s is %s in room %s, and the file says %s: %s", username, exportMembership(current), roomID, want,
			bus.Command("unibusctl room remove %s %s", roomID, username))
	}
	return false
}

// planUnlistedMembers handles the members of a room that its entry in the file doesn't list. With --prune, it plans to
// remove them, except for services, single sign-on users, and hosts whose reusable invite gives the membership.
func (p *planner) planUnlistedMembers(roomID bus.RoomID, members []bus.MemberInfo, want accessfile.Room) {
	var spared []string
	for _, m := range members {
		u := p.users[m.Handle]
		_, isInFile := want.Members[m.Handle]
		switch {
		case isInFile, m.UserStatus == bus.Revoked, isReservedForService(m.Handle), p.invitedRooms.gives(u, roomID, m):
		case u.Kind().UsesSSO():
			if hasOwnRole := !m.ByGroup || m.ExpiresAt != nil; hasOwnRole {
				spared = append(spared, string(m.Handle)+" ("+exportMembership(m)+")")
			}
		case p.opts.Prune:
			p.planRemoveMember(roomID, m)
		}
	}

	if len(spared) > 0 {
		slices.Sort(spared)
		p.addNote("even --prune leaves the roles that these single sign-on users were given manually in room %s: %s; "+
			"to manage one, list the user among the room's members", roomID, FormatNameList(spared))
	}
}

// findMember returns the first member of r with the given username, and whether there is one. It skips revoked keys,
// whose invitations remain in the list.
func (p *planner) findMember(r bus.RoomDetail, username bus.Handle) (bus.MemberInfo, bool) {
	// Index the room's members on first use. Going backward makes the first match win.
	index := p.memberIndex[r.Room]
	if index == nil {
		index = make(map[bus.Handle]int, len(r.Members))
		for i := range slices.Backward(r.Members) {
			if r.Members[i].UserStatus != bus.Revoked {
				index[r.Members[i].Handle] = i
			}
		}
		p.memberIndex[r.Room] = index
	}

	if i, ok := index[username]; ok {
		return r.Members[i], true
	}
	return bus.MemberInfo{}, false
}
