package access

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/cli/unibusctl/internal/wording"
)

// planRoom plans the steps that make one room match its entry in the file: the room itself, and its settings, members,
// hooks and queues.
func (p *planner) planRoom(roomID bus.RoomID, want Room) {
	if _, err := bus.ParseRoomID(string(roomID)); err != nil {
		p.addProblem("%v", err)
		return
	}

	members, owner, hasOwner := p.parseMembers(roomID, want)
	p.setErrorLocation("rooms", roomID)

	// Reject the changes that a room doesn't allow, and create the room if it is new.
	current, exists := p.rooms[roomID]
	becomesDurable := want.Durable && !current.Durable

	// Encryption can't be switched on or off, and an encrypted room can't become durable later.
	isUnsupportedConversion := current.Encrypted != want.Encrypted || (current.Encrypted && becomesDurable)
	switch {
	case exists && current.Status == bus.RoomArchived:
		p.addProblem("room %s is archived, and its name cannot be reused: remove its entry", roomID)
		return
	case exists && current.Durable && !want.Durable:
		p.addProblem("room %s is durable, which cannot be undone: write durable: true", roomID)
		return
	case exists && isUnsupportedConversion:
		p.addProblem("room %s has durable: %t and encrypted: %t, and cannot be converted to the type in the file: correct the entry, "+
			"or create a new room", roomID, current.Durable, current.Encrypted)
		return
	case !want.Durable && want.Retention != nil:
		p.addProblem("room %s has a retention but is not durable: write durable: true", roomID)
		return
	case !exists && !hasOwner:
		p.addProblem("room %s names no owner in the file: add `NAME: owner` to its members", roomID)
		return
	case !exists && owner == "": // the file names owners, but none of them has joined yet
		p.awaitsInvitee = true
		p.addNote("room %s waits until one of its owners is a user", roomID)
		return
	case !exists && !p.verifyUserIdentity(owner): // has already recorded the problem
		return
	case !exists:
		current = p.planNewRoom(roomID, owner, want)
	}

	if want.Durable && !current.Durable {
		current = p.planMakeDurable(current, want)
	}
	p.planRoomSettings(current.RoomInfo, want)

	for _, username := range slices.Sorted(maps.Keys(members)) {
		p.setErrorLocation("rooms", roomID, "members", username)

		// Plan the membership of each existing user, unless the user is revoked or the file revokes them.
		if u := p.users[username]; u.Handle != "" && u.Status != bus.Revoked && p.file.Users[username].Status != bus.Revoked {
			p.planMember(current, username, members[username])
		} else if u.Handle == "" { // the user hasn't joined yet
			p.roles[roomID][username] = members[username].role // the role that they have when they join
			p.planTopics(current.RoomInfo, username, membership{}, members[username])
		}
	}

	p.planHooks(roomID, want)
	p.planQueues(current.RoomInfo, want)
	if p.opts.Prune {
		p.pruneMembers(roomID, current.Members, want)
	}
}

// pruneMembers plans to remove the members of a room that its entry in the file doesn't list. It keeps services, single
// sign-on users, and hosts whose reusable invite gives the membership.
func (p *planner) pruneMembers(roomID bus.RoomID, members []bus.MemberInfo, want Room) {
	for _, m := range members {
		u := p.users[m.Handle]
		_, isInFile := want.Members[m.Handle]
		isManagedElsewhere := isReservedForService(m.Handle) || u.Kind().UsesSSO() || p.invitedRooms.gives(u, roomID, m)
		if isInFile || m.UserStatus == bus.Revoked || isManagedElsewhere {
			continue
		}

		delete(p.roles[roomID], m.Handle)
		p.addStep(phaseRevoke, membershipKey(roomID, m.Handle), fmt.Sprintf("remove %s from room %s", m.Handle, roomID),
			bus.Command("unibusctl room remove %s %s", roomID, m.Handle), func(ctx context.Context, a admin.Admin) (bus.Change, error) {
				return a.RemoveMember(ctx, roomID, m.SignPub.NKey())
			})
		p.recordEffectOn(m.Handle, "room "+string(roomID), func(u *userSnapshot) { u.setMembership(roomID, activeMembership{}) })
	}
}

// parseMembers parses the member list in a room's entry, and returns the memberships that should be in effect now.
// hasOwner reports whether one of them is a permanent owner. owner is the first such owner who is already a user, or
// "".
func (p *planner) parseMembers(roomID bus.RoomID, want Room) (members map[bus.Handle]membership, owner bus.Handle, hasOwner bool) {
	members = map[bus.Handle]membership{}
	for _, username := range slices.Sorted(maps.Keys(want.Members)) {
		p.setErrorLocation("rooms", roomID, "members", username)
		m, err := parseMembership(want.Members[username])
		if err != nil {
			p.addProblem("%s in %s: %v", username, roomID, err)
			continue
		}

		// If the temporary role has expired, the permanent one remains, if there is one.
		if m.until != nil && !m.until.After(p.Now) {
			m = membership{role: m.afterwards, invited: m.invited, topics: m.topics, allTopics: m.allTopics}
			if m.role == "" {
				// No role is left in the file. Tell the admin if the user keeps one in the cluster anyway.
				current, _ := p.findMember(p.rooms[roomID], username)
				p.noteRemainingRole(roomID, current)
				continue
			}
		}

		if _, isInFile := p.file.Users[username]; !isInFile && p.users[username].Handle == "" {
			p.addProblem("%s in %s: there is no such user in the cluster or in the file%s", username, roomID, p.suggestUser(username))
			continue
		}

		// An entry of the form "invited as ROLE" or "ROLE through ROOM" grants nothing itself. Skip it, unless it is an
		// invitation that the user has accepted.
		if m.invited || m.through != "" {
			if !p.checkDescriptiveEntry(roomID, username, m) {
				continue
			}
			m.invited = false
		}

		members[username] = m

		// A user who is revoked, or whom the file revokes, doesn't count as an owner.
		if u := p.users[username]; m.permanentRole() == bus.Owner && u.Status != bus.Revoked && p.file.Users[username].Status != bus.Revoked {
			hasOwner = true
			if owner == "" && u.Handle != "" { // an empty Handle means that the user hasn't joined yet
				owner = username
			}
		}
	}
	return members, owner, hasOwner
}

// checkDescriptiveEntry handles an entry in a room's member list that only describes a state, and can't be brought
// about by a step. An exported access file has two such forms:
//   - "invited as writer": the user has been invited, and hasn't accepted yet.
//   - "writer through oncall": the user was admitted automatically, as a member of the room oncall.
//
// It returns true if the entry is an invitation that the user has accepted since. The caller then plans it as an
// ordinary membership. False means that there is nothing to plan. If the cluster differs from the entry, a note in the
// plan then says so.
func (p *planner) checkDescriptiveEntry(roomID bus.RoomID, username bus.Handle, want membership) bool {
	// Find the user's membership in the cluster.
	var current bus.MemberInfo
	for _, m := range p.rooms[roomID].Members {
		if m.Handle == username && m.UserStatus != bus.Revoked {
			current = m
		}
	}

	switch {
	case want.invited && current.Status == bus.Present && current.Through == "": // accepted, and not admitted automatically
		return true
	case current.Status == "": // the user has no membership
		p.addNote("%s is not in room %s, and %q adds nobody: write only the role to add them", username, roomID, want)
	case exportMembership(current) != want.String(): // the membership, written in the file's syntax, differs from the entry
		p.addManualFix("%s is %s in room %s, and the file says %s: %s", username, exportMembership(current), roomID, want,
			bus.Command("unibusctl room remove %s %s", roomID, username))
	}
	return false
}

// planNewRoom adds the step that creates a room with the given owner. It records the room in the planner, and returns
// it as it will be after that step.
func (p *planner) planNewRoom(roomID bus.RoomID, owner bus.Handle, want Room) bus.RoomDetail {
	request := bus.NewRoom{Room: roomID, Owner: p.users[owner].SignPub.NKey(), RoomOptions: bus.RoomOptions{
		Durable:   want.Durable,
		Encrypted: want.Encrypted,
	}}
	if want.Description != nil {
		request.Description = string(*want.Description)
	}
	request.Retention = p.desiredRetention(bus.RoomInfo{Room: roomID}, want)
	request.RestrictQueues = want.RestrictQueues != nil && *want.RestrictQueues
	if err := request.Validate(); err != nil {
		p.addProblem("room %s: %v", roomID, err)
	}
	p.reservedBytes += bus.Room{Durable: request.Durable, Retention: request.Retention}.ReservedBytes()

	// Steps with the same conflict key run one at a time. Durable rooms share a few keys, which limits how many streams
	// are created at once.
	conflictKey := string(roomID)
	if want.Durable {
		conflictKey = p.nextThrottleKey()
	}
	p.addStep(phaseRooms, conflictKey, fmt.Sprintf("make room %s, owned by %s", roomID, owner), "",
		func(ctx context.Context, a admin.Admin) (bus.Change, error) { return a.CreateRoom(ctx, request) })
	p.setHeadline("create room %s, owned by %s", roomID, owner)
	p.recordEffectOn(owner, "room "+string(roomID), func(u *userSnapshot) {
		u.setMembership(roomID, activeMembership{membership: membership{role: bus.Owner}})
	})

	// Let later steps see the new room.
	room := bus.RoomDetail{RoomInfo: bus.RoomInfo{
		Room: roomID, Status: bus.RoomActive, Durable: want.Durable,
		Encrypted: want.Encrypted, Description: request.Description,
	}}
	room.RestrictQueues = request.RestrictQueues
	room.Members = []bus.MemberInfo{{Handle: owner, Role: bus.Owner, Status: bus.Present}}
	p.rooms[roomID] = room
	p.roles[roomID] = map[bus.Handle]bus.RoomRole{owner: bus.Owner}

	if want.Encrypted {
		p.addNote("%s makes the first key of room %s: %s", owner, roomID, bus.Command("unibusctl room rekey %s", roomID))
	}
	return room
}

// nextThrottleKey returns a Step.ConflictKey for a new stream, so that only a few streams are created at a time.
func (p *planner) nextThrottleKey() string {
	p.newStreams++
	return fmt.Sprint("stream ", p.newStreams%admin.MaxConcurrentStreamChanges)
}

// planMakeDurable adds the step that makes an existing room durable, so that it stores its messages. It returns the
// room as it will be after that step.
func (p *planner) planMakeDurable(room bus.RoomDetail, want Room) bus.RoomDetail {
	roomID := room.Room
	retention := p.desiredRetention(room.RoomInfo, want)
	patch := bus.RoomPatch{Durable: true}
	if want.Retention != nil {
		patch.Retention = &retention
	}
	p.reservedBytes += retention.WithDefaults().MaxBytes // the disk space that the plan's new streams need on each node

	// nextThrottleKey limits how many streams are created at a time.
	p.addStep(phaseRooms, p.nextThrottleKey(), fmt.Sprintf("make room %s durable, for good", roomID), "",
		func(ctx context.Context, a admin.Admin) (bus.Change, error) {
			return a.PatchRoom(ctx, roomID, patch)
		})
	p.setHeadline("make room %s durable", roomID) // shown on a terminal instead of the description
	p.markIrreversible()

	room.Durable = true
	p.rooms[roomID] = room
	return room
}

// membershipKey returns the Step.ConflictKey for changes to a user's membership in a room.
func membershipKey(roomID bus.RoomID, username bus.Handle) string {
	return fmt.Sprintf("%s/%s", roomID, username)
}

// planMember plans the steps that give a user the membership want, from the access file, in a room. A membership can
// have a permanent role, a higher temporary role, or both, as in "writer until Friday, then reader". It can also be
// limited to some topics.
//
// There are up to two steps: first the permanent role, then the temporary one. For a difference that no step may fix,
// such as a temporary role that the file doesn't mention, it adds a note to the plan instead.
func (p *planner) planMember(room bus.RoomDetail, username bus.Handle, want membership) {
	// Find the user's membership in the cluster. current is the same in the file's terms, so that it can be compared
	// with want. A former member has no role, but their topic limits apply again when they return.
	var current membership
	nkey := p.users[username].SignPub.NKey()
	clusterMember, isMember := p.findMember(room, username)
	if isMember {
		current = membershipOf(clusterMember)
		if clusterMember.Status == bus.Invited && current.String() == want.String() {
			p.addNote("%s is invited to room %s, and has not accepted yet", username, room.Room)
		}
	} else {
		current.topics = p.formerTopics(room.Room, username)
		p.topics[membershipKey(room.Room, username)] = current.topics
	}

	// accessBefore is what the user can do before any step.
	accessBefore := current
	if clusterMember.Status == bus.Invited {
		accessBefore = membership{} // an invitation gives no access yet
	}
	topicsDiffer := p.planTopics(room.RoomInfo, username, current, want)

	// addRoleStep adds a step that gives the user a role until the given time, or permanently if until is nil. It reads
	// current and topicsDiffer, which are updated after the first step, so that the second builds on it.
	addRoleStep := func(role bus.RoomRole, until *time.Time) {
		stepPhase := phaseMembers

		// Build the request. AllTopics removes any topic limits, if the file says "all topics". Send it if the user has
		// limits. Also send it for a new member, who may have limits from a former key that the planner can't see.
		mayLiftLimits := topicsDiffer || !isMember
		grant := bus.MemberGrant{Role: role, ExpiresAt: until, Topics: want.topics, AllTopics: want.allTopics && mayLiftLimits}

		// A step that only narrows a permanent role runs early, with the revocations. Any other step may add access, so
		// first make sure that the username belongs to the person whom the file means.
		widens := topicsDiffer && !current.topics.Includes(want.topics)
		lostRanks := current.permanentRole().Rank() - role.Rank()
		narrows := lostRanks > 0 || (lostRanks == 0 && topicsDiffer)
		if until == nil && narrows && !widens {
			stepPhase = phaseRevoke
		} else if !p.verifyUserIdentity(username) {
			return
		}

		newRole := membership{role: role, until: until}
		topicsText := ""
		if topicsDiffer {
			topicsText = " (" + formatTopics(want.topics) + ")"
		}

		// confirmCommand is what the admin is told to run if some nodes don't confirm the step.
		confirmCommand := bus.Command("unibusctl room add %s %s --role %s", room.Room, username, role)
		if want.until != nil { // repeating the permanent role would undo the temporary one that follows
			confirmCommand = bus.Command("unibusctl room add %s %s --role %s --expires %s",
				room.Room, username, want.role, want.until.Format(time.RFC3339))
		}
		if clusterMember.ByGroup && until == nil && role == current.permanentRole() {
			confirmCommand = setTopicsCommand(room.Room, username, want.topics) // room add would make the group's membership permanent
		} else if clusterMember.ByGroup && until == nil {
			p.addNote("%s has room %s through a single sign-on group; the role in the file is permanent, and outlasts the group", username, room.Room)
		}

		// Add the step, and attach what later passes need: whether it widens access, its effect, and how long any gain
		// lasts.
		p.addStep(stepPhase, membershipKey(room.Room, username),
			fmt.Sprintf("make %s %s of room %s%s", username, newRole, room.Room, topicsText), confirmCommand,
			func(ctx context.Context, a admin.Admin) (bus.Change, error) {
				return a.AdmitMember(ctx, room.Room, nkey, grant)
			})
		p.setLastStepWidens(widens || !accessBefore.covers(role, until))
		p.recordMemberEffect(room.Room, username, grant, current.topics)
		p.recordHowLongRoleAdds(room.Room, clusterMember, grant, widens)
		if room.Encrypted && role.Rank() > current.role.Rank() {
			p.addNote("an owner of room %s%s gives %s its key: %s", room.Room, formatOwners(room), username,
				bus.Command("unibusctl room rekey %s --admit %s", room.Room, username))
		}
	}

	// Step 1: the permanent role, if it or the topics differ. The step sets the topics too, so they no longer differ
	// afterwards.
	permanentRole := want.permanentRole()
	if permanentRole != "" && (permanentRole != current.permanentRole() || topicsDiffer) {
		addRoleStep(permanentRole, nil)
		current = membership{role: permanentRole}
		topicsDiffer = false
		p.roles[room.Room][username] = permanentRole
	}

	// Add notes for roles that the user keeps although the file doesn't list them. First, a permanent role, if the file
	// gives only a temporary one.
	if permanentRole == "" && current.permanentRole().Rank() < want.role.Rank() {
		p.noteRemainingRole(room.Room, clusterMember)
	}

	// Second, a temporary role that step 2 won't replace, unless the user got it automatically as a member of another
	// room (Through).
	permanentRoleSuffices := current.permanentRole().Rank() >= want.role.Rank()
	if keepsTemporaryRole := current.until != nil && (want.until == nil || permanentRoleSuffices); keepsTemporaryRole && clusterMember.Through == "" {
		p.addNote("%s is %s of room %s until %s, which the file does not say", username, current.role, room.Room, current.until.Format(time.RFC3339))
	}

	// Step 2: the temporary role.
	switch {
	case want.until == nil: // the file has none
	// The user permanently has this role or a higher one, and a temporary role can't take that away. Reworded takes the
	// message for terminals, and then its older wording, which scripts rely on.
	case permanentRoleSuffices:
		p.addManualFix("%s: %s", wording.Reworded(
			"%s is a permanent %s of room %s, which an expiry in the file does not change",
			"%s is %s of room %s for good, which an end in the file does not change", username, current.permanentRole(), room.Room),
			bus.Command("unibusctl room remove %s %s", room.Room, username))
		if topicsDiffer { // no step changes them, so the file's tests must see the present ones
			p.topics[membershipKey(room.Room, username)] = current.topics
			p.addManualFix("%s keeps their topics in room %s (%s), because a temporary role cannot change them", username, room.Room, current.topics)
		}
	// The temporary role would have other topics than the permanent one, but a membership has only one set of topics.
	case topicsDiffer && clusterMember.Status == bus.Present && (current.permanentRole() != "" || clusterMember.ByGroup):
		p.addProblem("user %s has a permanent role in room %s, so a temporary one cannot have other topics: omit the topics, or first run %s",
			username, room.Room, bus.Command("unibusctl room remove %s %s", room.Room, username))
	case current.role != want.role || current.until == nil || !current.until.Equal(*want.until) || topicsDiffer: // the role, its expiry or the topics differ
		addRoleStep(want.role, want.until)
		p.roles[room.Room][username] = want.role
	}
}

// noteRemainingRole tells the admin that member m keeps a permanent role after their entry in the access file expires,
// which must be fixed manually. It says nothing if a single sign-on group or a reusable invite gives that role, or if
// the file revokes the user.
func (p *planner) noteRemainingRole(roomID bus.RoomID, m bus.MemberInfo) {
	m.Role = membershipOf(m).permanentRole() // ignore any temporary role
	isManagedElsewhere := m.ByGroup || p.invitedRooms.gives(p.users[m.Handle], roomID, m)
	isLeaving := p.file.Users[m.Handle].Status == bus.Revoked
	if m.Role != "" && !isManagedElsewhere && !isLeaving {
		p.addManualFix("%s stays %s of room %s after the expiry in the file: name that role there, or apply again after %s",
			m.Handle, m.Role, roomID, bus.Command("unibusctl room remove %s %s", roomID, m.Handle))
	}
}

// recordMemberEffect tells the planner's simulation what the step just added does: it applies grant to a user's
// membership in a room. formerTopics are the topic limits from an earlier membership that has ended, if any.
func (p *planner) recordMemberEffect(roomID bus.RoomID, username bus.Handle, grant bus.MemberGrant, formerTopics *bus.TopicPermissions) {
	p.recordEffectOn(username, "room "+string(roomID), func(snapshot *userSnapshot) {
		old, isMember := snapshot.memberships[roomID]

		// The topic limits are those that grant sets. Failing that, a member keeps their present ones, and a returning
		// user gets formerTopics. The assignments go from the last choice to the first.
		updated := activeMembership{membership{role: grant.Role, until: grant.ExpiresAt, topics: formerTopics}, old.isByGroup}
		if isMember {
			updated.topics = old.topics
		}

		setsTopics := grant.Topics != nil || grant.AllTopics
		if setsTopics {
			updated.topics = grant.Topics
		}

		// Decide what becomes of the old permanent role.
		if grant.ExpiresAt != nil {
			updated.afterwards = old.permanentRole() // a temporary role is followed by it
		} else if !setsTopics || grant.Role != old.permanentRole() {
			// A permanent role that is set by hand no longer depends on a single sign-on group. (If the grant keeps the
			// role and only sets topics, the membership stays with the group.)
			updated.isByGroup = false
		}
		snapshot.setMembership(roomID, updated)
	})
}

// recordHowLongRoleAdds records until when the step just added, which applies grant, gives a user more access to a
// room. The planner later checks that this doesn't outlast the caller's own access. If the step adds nothing, nothing
// is recorded.
//
// current is the user's membership before the step, or zero. widensTopics is true if the step allows more topics.
func (p *planner) recordHowLongRoleAdds(roomID bus.RoomID, current bus.MemberInfo, grant bus.MemberGrant, widensTopics bool) {
	permanentRole := membershipOf(current).permanentRole()
	isPresent := current.Status == bus.Present // a member, and not just invited

	// A different permanent role makes the membership independent of the single sign-on group that gave it.
	leavesGroup := current.ByGroup && grant.ExpiresAt == nil && grant.Role != permanentRole

	switch {
	// The gain is permanent.
	case leavesGroup,
		// A membership has one set of topics. So even with a temporary role, the new topics stay with the permanent one.
		widensTopics && isPresent && permanentRole != "":
		p.recordDelegation(roomID, nil /* no end */)
	// The gain lasts until grant expires.
	case p.lastStep().Widens,
		// The old role would have ended as soon as the user left another room (Through). The new one won't.
		current.Through != "" && grant.ExpiresAt != nil:
		p.recordDelegation(roomID, grant.ExpiresAt)
	}
}

// covers reports whether m has at least this role, and keeps it at least up to until. A nil until means permanently.
func (m membership) covers(role bus.RoomRole, until *time.Time) bool {
	hasForLongEnough := m.role.Rank() >= role.Rank() && !expiresBefore(m.until, until)
	return hasForLongEnough || m.permanentRole().Rank() >= role.Rank()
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

// formatOwners returns the names of a room's owners as " (alice, bob)" for use in a note, or "" if there are none.
func formatOwners(r bus.RoomDetail) string {
	var names []string
	for _, m := range r.Members {
		if m.Role == bus.Owner && m.Status == bus.Present {
			names = append(names, string(m.Handle))
		}
	}
	if len(names) == 0 {
		return ""
	}
	return " (" + strings.Join(names, ", ") + ")"
}

// setTopicsCommand returns the command that limits a member to these topics and changes nothing else. It returns "" if
// topics has no patterns, because no such command exists.
func setTopicsCommand(roomID bus.RoomID, username bus.Handle, topics *bus.TopicPermissions) string {
	if topics == nil {
		return ""
	}

	var flags []string
	for _, pattern := range topics.Subscribe {
		flags = append(flags, "--subscribe", pattern)
	}
	for _, pattern := range topics.Publish {
		flags = append(flags, "--publish", pattern)
	}
	if len(flags) == 0 {
		return ""
	}

	return bus.Command("unibusctl room add %s %s %s", roomID, username, flags)
}
