package accessplan

import (
	"context"
	"fmt"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/control/ssorule"
)

// This file plans the steps that make a user's membership in a room match their entry in an access file.

// membershipKey returns the Step.ConflictKey for changes to a user's membership in a room.
func membershipKey(roomID bus.RoomID, username bus.Handle) string {
	return fmt.Sprintf("%s/%s", roomID, username)
}

// planMember plans the steps that give a user exactly the roles and topics in their entry for a room. There are two
// exceptions: a temporary promotion may stay (see endsPromotion), and the user's single sign-on groups may decide again
// once the entry has expired.
func (p *planner) planMember(room bus.RoomDetail, username bus.Handle, entry memberEntry) {
	member, isMember := p.findMember(room, username)

	// An export of version 1 lists a pending invitation like a membership, and applying it must not add the user.
	if member.Status == bus.Invited && p.file.Version < accessfile.Version2 && accessfile.MembershipOf(member).String() == entry.String() {
		p.addNote("%s is invited to room %s, and has not accepted yet", username, room.Room)
		return
	}

	// An invitation gives no role yet. Its topic limits apply when the user is added, and so do a former member's.
	change := memberChange{want: entry.Membership, endsPromotion: p.endsPromotion(room.Room, member, entry)}
	switch {
	case member.Status == bus.Present:
		change.current = activeMembershipOf(member)
	case isMember:
		change.current.Topics = member.Topics
		change.isInvitedTemporarily = member.ExpiresAt != nil
	default:
		change.current.Topics = p.formerTopics(room.Room, username)
		p.topics[membershipKey(room.Room, username)] = change.current.Topics
	}

	groupRole := p.plannedGroupRole(room.Room, username, change.current)
	if entry.Role == "" {
		p.planExpiredMember(room, member, change, groupRole)
		return
	}

	p.planTopics(room.RoomInfo, username, change.current.Membership, entry.Membership)
	if entry.PermanentRole() == "" && groupRole != "" {
		if entry.Topics != nil && change.changesTopics() {
			p.addProblem("user %s has a permanent role in room %s through a single sign-on group, so a temporary one cannot have other "+
				"topics: omit the topics or the expiry, or remove the room from the group", username, room.Room)
			return
		}
		if countsAsRemoval := !change.current.isByGroup && change.current.permanentRole() != ""; countsAsRemoval {
			p.addNote("after the expiry in the file, no single sign-on group will add %s to room %s again", username, room.Room)
		} else {
			p.addNote("after the expiry in the file, a single sign-on group can still make %s %s of room %s", username, groupRole, room.Room)
		}
	}

	// A membership keeps depending on the user's single sign-on groups if the entry agrees with the role that they
	// give. But if the file also changes that role, a step would race with that change. In that case, the membership
	// keeps depending on the groups only if it needs no step.
	if want, agrees := onTopOf(entry.Membership, groupRole); change.current.isByGroup && agrees {
		inGroup := memberChange{current: change.current.withGroupRole(groupRole), want: want, keepsGroup: true, endsPromotion: change.endsPromotion}
		keepsGroupRole := groupRole != "" && groupRole == change.current.permanentRole()
		if keepsGroupRole || len(inGroup.requests(false /* hasOlderNodes */)) == 0 {
			change = inGroup
		}
	}

	p.roles[room.Room][username] = entry.Role
	requests := change.requests(len(p.OlderNodes) > 0)
	if len(requests) == 0 && change.current.Until != nil && change.want.Until == nil {
		p.roles[room.Room][username] = member.Role
		p.noteKeptPromotion(room.Room, member)
	}
	p.addMemberSteps(room, username, member, change, requests)
}

// planExpiredMember plans the step that ends a membership whose entry has expired. A role from single sign-on groups
// stays, because the entry didn't give it. member is zero if the user is neither a member nor invited.
func (p *planner) planExpiredMember(room bus.RoomDetail, member bus.MemberInfo, change memberChange, groupRole bus.RoomRole) {
	if member.Status == "" {
		return
	}
	if !change.current.isByGroup || change.current.permanentRole() == "" {
		p.planRemoveMember(room.Room, member)
		return
	}

	// End any temporary role above the groups' present one. A later step may then change the groups.
	change.want = accessfile.Membership{Role: change.current.permanentRole()}
	change.keepsGroup = true
	p.addMemberSteps(room, member.Handle, member, change, change.requests(len(p.OlderNodes) > 0))

	if groupRole == "" {
		delete(p.roles[room.Room], member.Handle)
		return
	}
	p.roles[room.Room][member.Handle] = groupRole
	p.addNote("the entry of %s in room %s has expired, but a single sign-on group makes them %s", member.Handle, room.Room, groupRole)
}

// endsPromotion reports whether a member's temporary role must end if their entry gives only their permanent one. Like
// other access that the file doesn't list, it normally ends only with --prune, even if it is an on-call shift.
func (p *planner) endsPromotion(roomID bus.RoomID, member bus.MemberInfo, entry memberEntry) bool {
	// The file allows an automatic approval for as long as it has the room's grant_to. An export relies on that, because
	// it lists only the permanent role of such a member.
	grantTo, isStated := accessfile.SettingOrDefault(p.file, p.file.Rooms[roomID].GrantTo, "")
	if member.Through != "" && (!isStated || grantTo == member.Through) {
		return false
	}

	return p.opts.Prune || entry.hasExpiry // an expiry in the file says when the temporary role ends
}

// noteKeptPromotion tells the admin about a member's temporary role that the plan leaves, although their entry lacks it.
func (p *planner) noteKeptPromotion(roomID bus.RoomID, member bus.MemberInfo) {
	until := member.ExpiresAt.Format(time.RFC3339)
	if member.Through != "" {
		p.addNote("%s is %s of room %s until %s, as a member of room %s", member.Handle, member.Role, roomID, until, member.Through)
		return
	}
	p.addNote("%s is %s of room %s until %s, which the file does not say", member.Handle, member.Role, roomID, until)
}

// plannedGroupRole returns the role that a user's single sign-on groups give in a room once the file is applied, or "".
// current is the user's membership there.
func (p *planner) plannedGroupRole(roomID bus.RoomID, username bus.Handle, current activeMembership) bus.RoomRole {
	var role bus.RoomRole
	switch identity := p.users[username].Account; {
	case p.changedSSO != nil && identity != nil && identity.BelongsTo(*p.changedSSO):
		role = ssorule.RoomsOf(*p.changedSSO, identity.Groups)[roomID]
	case current.isByGroup: // nothing in the plan changes it
		return current.permanentRole()
	case p.changedSSO == nil && identity != nil && identity.BelongsTo(p.SSO):
		role = ssorule.RoomsOf(p.SSO, identity.Groups)[roomID]
	}

	if role == bus.Owner && current.Topics != nil { // an owner cannot be limited
		return bus.Writer
	}
	return role
}

// addMemberSteps adds a step for each of the requests that make change. member is the user's membership or invitation
// in the cluster, or zero.
func (p *planner) addMemberSteps(room bus.RoomDetail, username bus.Handle, member bus.MemberInfo, change memberChange, requests []bus.MemberGrant) {
	before := change.current
	for i, request := range requests {
		after := before.after(request)
		if !p.addMemberStep(room, username, change, request, before, after) {
			return
		}

		if endsTemporaryRole := change.want.Until == nil || accessfile.ExpiresBefore(change.want.Until, member.ExpiresAt); i == 0 && endsTemporaryRole {
			p.remarkOnCallShift(member)
		}
		if before.isByGroup && !after.isByGroup && after.permanentRole() != "" {
			p.addNote("%s has room %s through a single sign-on group; the role in the file is permanent, and outlasts the group", username, room.Room)
		}
		if room.Encrypted && after.Role.Rank() > before.Role.Rank() {
			p.addNote("an owner of room %s%s gives %s its key: %s", room.Room, formatOwners(room), username,
				bus.Command("unibusctl room rekey %s --admit %s", room.Room, username))
		}
		before = after
	}
}

// addMemberStep adds the step that sends request, which is part of change and turns the membership before into after.
// It returns false if it has recorded a problem instead.
func (p *planner) addMemberStep(
	room bus.RoomDetail, username bus.Handle, change memberChange, request bus.MemberGrant, before, after activeMembership,
) bool {
	// Compare the roles with those before any step, because a first step may have ended a role that this one restores.
	widensTopics := !before.Topics.Includes(after.Topics)
	leavesGroup := before.isByGroup && !after.isByGroup
	outlastsGroup := leavesGroup && after.permanentRole().Rank() >= before.permanentRole().Rank()
	gainsPermanentRole := after.permanentRole().Rank() > before.permanentRole().Rank()
	widens := widensTopics || outlastsGroup || gainsPermanentRole || !change.current.covers(after.Role, after.Until)

	// A step that only takes access away runs early, with the revocations. One that just sets a temporary role never
	// does, because it may build on an earlier step. Any later step may add access, so first make sure that the username
	// belongs to the person whom the file means.
	stepPhase := phaseMembers
	if !widens && (request.ExpiresAt == nil || request.Replace) {
		stepPhase = phaseRevoke
	} else if !p.verifyUserIdentity(username) {
		return false
	}

	if request.Replace && len(p.OlderNodes) > 0 {
		p.blockApply(bus.E(bus.Conflict, "the cluster must be upgraded before the roles of %s in room %s can be replaced. "+
			"These nodes may still run an earlier release: %s", username, room.Room, FormatNameList(p.OlderNodes)).
			WithHint("finish the upgrade; or run `unibusctl room remove %s %s`, which interrupts their access, and apply the file again",
				room.Room, username))
	}

	roles := accessfile.Membership{Role: request.Role, Until: request.ExpiresAt, Afterwards: request.Afterwards}
	description := fmt.Sprintf("make %s %s of room %s", username, roles, room.Room)
	if change.want.SpecifiesTopics() && !change.want.Topics.Equal(before.Topics) {
		description += " (" + accessfile.FormatTopics(change.want.Topics) + ")"
	}

	// An entry without an expiry names a permanent role, which a request for a temporary or group member does with Replace.
	isTemporary := before.Until != nil || change.isInvitedTemporarily
	if request.ExpiresAt == nil && (leavesGroup || (isTemporary && gainsPermanentRole)) {
		request.Replace = true
	}

	user := p.users[username]
	p.addStep(stepPhase, membershipKey(room.Room, username), description, confirmMemberCommand(room.Room, username, change),
		func(ctx context.Context, a admin.Admin) (bus.Change, error) {
			return a.AdmitMember(ctx, room.Room, user.SignPub.NKey(), request)
		})
	p.setLastStepWidens(widens)
	p.recordChange("room "+string(room.Room), bus.PlannedChange{Action: bus.PlanAdmitMember, User: user.SignPub, Room: room.Room, Member: &request})

	// Run this step before any change to the single sign-on groups, if that could alter the membership or add the user.
	// Groups never add a user with a default account, who can't join a room until another step has removed that
	// default.
	mayBeAddedByGroup := change.current.Role == "" && user.DefaultAccount == "" && p.plannedGroupRole(room.Room, username, change.current) != ""
	p.lastStep().precedesGroupChange = change.current.isByGroup || mayBeAddedByGroup
	return true
}

// planRemoveMember adds the step that removes a member from a room, or cancels their invitation.
func (p *planner) planRemoveMember(roomID bus.RoomID, m bus.MemberInfo) {
	delete(p.roles[roomID], m.Handle)
	p.addStep(phaseRevoke, membershipKey(roomID, m.Handle), fmt.Sprintf("remove %s from room %s", m.Handle, roomID),
		bus.Command("unibusctl room remove %s %s", roomID, m.Handle), func(ctx context.Context, a admin.Admin) (bus.Change, error) {
			return a.RemoveMember(ctx, roomID, m.SignPub.NKey())
		})
	p.recordChange("room "+string(roomID), bus.PlannedChange{Action: bus.PlanRemoveMember, User: m.SignPub, Room: roomID})

	p.remarkOnCallShift(m)
	if p.users[m.Handle].Kind().UsesSSO() {
		p.addRemarks("no single sign-on group will add them to this room again")
		p.lastStep().precedesGroupChange = true
	}
}

// remarkOnCallShift says that the last step ends m's temporary role, if the pager counts that role as an on-call shift.
func (p *planner) remarkOnCallShift(m bus.MemberInfo) {
	if m.Status == bus.Present && m.ExpiresAt != nil && !m.ByRequest {
		p.addRemarks(fmt.Sprintf("ends their time as %s until %s, which may be an on-call shift", m.Role, m.ExpiresAt.UTC().Format(time.RFC3339)))
	}
}

// confirmMemberCommand returns the command that an admin can run if some nodes don't confirm a step of change.
func confirmMemberCommand(roomID bus.RoomID, username bus.Handle, change memberChange) string {
	switch want := change.want; {
	case want.Until != nil: // repeating the permanent role would undo the temporary one
		return bus.Command("unibusctl room add %s %s --role %s --expires %s", roomID, username, want.Role, want.Until.Format(time.RFC3339))
	case change.keepsGroup: // naming the role would make the group's membership permanent
		return setTopicsCommand(roomID, username, want.Topics)
	default:
		return bus.Command("unibusctl room add %s %s --role %s", roomID, username, want.Role)
	}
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

// planTopics records the topic permissions that a user has in room r once the file is applied. If the file sets none,
// existing limits stay, because lifting them grants access.
func (p *planner) planTopics(r bus.RoomInfo, username bus.Handle, current, want accessfile.Membership) {
	switch {
	case want.Topics != nil && r.Encrypted:
		p.addProblem("%s in %s: an encrypted room cannot have topic permissions", username, r.Room)
	case want.SpecifiesTopics():
		p.topics[membershipKey(r.Room, username)] = want.Topics
	case current.Topics != nil && want.Role == bus.Owner:
		p.addProblem("%s in %s is limited to some topics, and an owner cannot be limited: write owner, all topics", username, r.Room)
	case current.Topics != nil:
		p.addManualFix("%s is limited in room %s (%s), and stays so until the file says: %s, all topics", username, r.Room,
			accessfile.FormatTopics(current.Topics), want)

		// With --prune, success means that the access matches the file.
		if p.opts.Prune {
			p.blockApply(bus.E(bus.Invalid, "%s is restricted to some topics of room %s (%s), but their entry has no topics",
				username, r.Room, accessfile.FormatTopics(current.Topics)).
				WithHint("to keep the restriction, add these topics to the entry; to lift it, add `, all topics`"))
		}
	}
}
