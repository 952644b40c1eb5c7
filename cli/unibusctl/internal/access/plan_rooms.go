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
	"unibus.internal/cli/unibusctl/internal/term"
)

// planRoom plans the changes of a room and its members.
func (p *planner) planRoom(id bus.RoomID, want Room) {
	if _, err := bus.ParseRoomID(string(id)); err != nil {
		p.addProblem("%v", err)
		return
	}
	members, owner, owned := p.parseMembers(id, want)
	p.enter("rooms", id)
	have, known := p.rooms[id]
	becomesDurable := want.Durable && !have.Durable
	isImpossible := have.Encrypted != want.Encrypted || (have.Encrypted && becomesDurable)
	switch {
	case known && have.Status == bus.RoomArchived:
		p.addProblem("room %s is archived, and its name cannot be reused: remove its entry", id)
		return
	case known && have.Durable && !want.Durable:
		p.addProblem("room %s is durable, which cannot be undone: write durable: true", id)
		return
	case known && isImpossible:
		p.addProblem("room %s has durable: %t and encrypted: %t, and cannot be converted to the type in the file: correct the entry, "+
			"or create a new room", id, have.Durable, have.Encrypted)
		return
	case !want.Durable && want.Retention != nil:
		p.addProblem("room %s has a retention but is not durable: write durable: true", id)
		return
	case !known && !owned:
		p.addProblem("room %s names no owner in the file: add `NAME: owner` to its members", id)
		return
	case !known && owner == "":
		p.awaitsInvitee = true
		p.addNote("room %s waits until one of its owners is a user", id)
		return
	case !known && !p.checkHandleOwner(owner):
		return
	case !known:
		have = p.planNewRoom(id, owner, want)
	}
	if want.Durable && !have.Durable {
		have = p.planMakeDurable(have, want)
	}
	p.planRoomSettings(have.RoomInfo, want)
	for _, h := range slices.Sorted(maps.Keys(members)) {
		p.enter("rooms", id, "members", h)
		if u := p.users[h]; u.Handle != "" && u.Status != bus.Revoked && p.file.Users[h].Status != bus.Revoked {
			p.planMember(have, h, members[h])
		} else if u.Handle == "" {
			p.roles[id][h] = members[h].role // the role that they have when they join
			p.planTopics(have.RoomInfo, h, membership{}, members[h])
		}
	}
	p.planHooks(id, want)
	p.planQueues(have.RoomInfo, want)
	if p.opts.Prune {
		p.pruneMembers(id, have.Members, want)
	}
}

// pruneMembers removes the members whom neither the room's entry, single sign-on nor their invite puts into the room.
func (p *planner) pruneMembers(id bus.RoomID, members []bus.MemberInfo, want Room) {
	for _, m := range members {
		u := p.users[m.Handle]
		_, named := want.Members[m.Handle]
		isManagedElsewhere := isServiceHandle(m.Handle) || u.Kind().UsesSSO() || p.invitedRooms.gives(u, id, m)
		if named || m.UserStatus == bus.Revoked || isManagedElsewhere {
			continue
		}
		delete(p.roles[id], m.Handle)
		p.addStep(phaseRevoke, membershipKey(id, m.Handle), fmt.Sprintf("remove %s from room %s", m.Handle, id),
			bus.Command("unibusctl room remove %s %s", id, m.Handle), func(ctx context.Context, a admin.Admin) (bus.Change, error) {
				return a.RemoveMember(ctx, id, m.SignPub.NKey())
			})
		p.predictFor(m.Handle, "room "+string(id), func(u *holdings) { u.setSeat(id, seat{}) })
	}
}

// parseMembers returns the unexpired memberships that the file lists for a room. owned reports whether the file names an
// owner. owner is the first named owner who is already a user.
func (p *planner) parseMembers(id bus.RoomID, want Room) (members map[bus.Handle]membership, owner bus.Handle, owned bool) {
	members = map[bus.Handle]membership{}
	for _, h := range slices.Sorted(maps.Keys(want.Members)) {
		p.enter("rooms", id, "members", h)
		m, err := parseMembership(want.Members[h])
		if err != nil {
			p.addProblem("%s in %s: %v", h, id, err)
			continue
		}
		if m.until != nil && !m.until.After(p.Now) { // the temporary membership has expired
			m = membership{role: m.afterwards, invited: m.invited, topics: m.topics, allTopics: m.allTopics}
			if m.role == "" {
				have, _ := p.findMember(p.rooms[id], h)
				p.noteLastingRole(id, have)
				continue
			}
		}
		if _, named := p.file.Users[h]; !named && p.users[h].Handle == "" {
			p.addProblem("%s in %s: there is no such user in the cluster or in the file%s", h, id, p.suggestUser(h))
			continue
		}
		if m.invited || m.through != "" {
			if !p.isInvitationAccepted(id, h, m) {
				continue
			}
			m.invited = false
		}
		members[h] = m
		if u := p.users[h]; m.permanentRole() == bus.Owner && u.Status != bus.Revoked && p.file.Users[h].Status != bus.Revoked {
			owned = true
			if owner == "" && u.Handle != "" {
				owner = h
			}
		}
	}
	return members, owner, owned
}

// isInvitationAccepted reports whether user h has accepted the room invitation that an "invited as" entry describes. If so,
// the entry is treated as an ordinary membership. If not, it records how the cluster differs from the file.
func (p *planner) isInvitationAccepted(id bus.RoomID, h bus.Handle, want membership) bool {
	var have bus.MemberInfo
	for _, m := range p.rooms[id].Members {
		if m.Handle == h && m.UserStatus != bus.Revoked {
			have = m
		}
	}
	switch {
	case want.invited && have.Status == bus.Present && have.Through == "":
		return true
	case have.Status == "":
		p.addNote("%s is not in room %s, and %q adds nobody: write only the role to add them", h, id, want)
	case exportMembership(have) != want.String():
		p.addDifference("%s is %s in room %s, and the file says %s: %s", h, exportMembership(have), id, want,
			bus.Command("unibusctl room remove %s %s", id, h))
	}
	return false
}

// planNewRoom adds the step that creates a room.
func (p *planner) planNewRoom(id bus.RoomID, owner bus.Handle, want Room) bus.RoomDetail {
	r := bus.NewRoom{Room: id, Owner: p.users[owner].SignPub.NKey(), RoomOptions: bus.RoomOptions{
		Durable:   want.Durable,
		Encrypted: want.Encrypted,
	}}
	if want.Description != nil {
		r.Description = string(*want.Description)
	}
	r.Retention = p.desiredRetention(bus.RoomInfo{Room: id}, want)
	r.RestrictQueues = want.RestrictQueues != nil && *want.RestrictQueues
	if err := r.Validate(); err != nil {
		p.addProblem("room %s: %v", id, err)
	}
	p.reservedBytes += bus.Room{Durable: r.Durable, Retention: r.Retention}.ReservedBytes()
	about := string(id)
	if want.Durable {
		about = p.nextStreamKey()
	}
	p.addStep(phaseRooms, about, fmt.Sprintf("make room %s, owned by %s", id, owner), "",
		func(ctx context.Context, a admin.Admin) (bus.Change, error) { return a.CreateRoom(ctx, r) })
	p.setHeadline("create room %s, owned by %s", id, owner)
	p.predictFor(owner, "room "+string(id), func(u *holdings) { u.setSeat(id, seat{membership: membership{role: bus.Owner}}) })
	have := bus.RoomDetail{RoomInfo: bus.RoomInfo{
		Room: id, Status: bus.RoomActive, Durable: want.Durable,
		Encrypted: want.Encrypted, Description: r.Description,
	}}
	have.RestrictQueues = r.RestrictQueues
	have.Members = []bus.MemberInfo{{Handle: owner, Role: bus.Owner, Status: bus.Present}}
	p.rooms[id] = have
	p.roles[id] = map[bus.Handle]bus.RoomRole{owner: bus.Owner}
	if want.Encrypted {
		p.addNote("%s makes the first key of room %s: %s", owner, id, bus.Command("unibusctl room rekey %s", id))
	}
	return have
}

// nextStreamKey returns a Step.ConflictKey for a new stream, so that only a few streams are created at a time.
func (p *planner) nextStreamKey() string {
	p.newStreams++
	return fmt.Sprint("stream ", p.newStreams%admin.MaxConcurrentStreamChanges)
}

// planMakeDurable plans to make a plain room durable.
func (p *planner) planMakeDurable(have bus.RoomDetail, want Room) bus.RoomDetail {
	id := have.Room
	keep := p.desiredRetention(have.RoomInfo, want)
	patch := bus.RoomPatch{Durable: true}
	if want.Retention != nil {
		patch.Retention = &keep
	}
	p.reservedBytes += keep.WithDefaults().MaxBytes
	p.addStep(phaseRooms, p.nextStreamKey(), fmt.Sprintf("make room %s durable, for good", id), "",
		func(ctx context.Context, a admin.Admin) (bus.Change, error) {
			return a.PatchRoom(ctx, id, patch)
		})
	p.setHeadline("make room %s durable", id)
	p.markIrreversible()
	have.Durable = true
	p.rooms[id] = have
	return have
}

// membershipKey returns the Step.ConflictKey for changes to user h's membership in a room.
func membershipKey(id bus.RoomID, h bus.Handle) string { return fmt.Sprintf("%s/%s", id, h) }

// planMember plans the role of a user in a room. It does not end a temporary membership that is missing from the file.
func (p *planner) planMember(r bus.RoomDetail, h bus.Handle, want membership) {
	var have membership
	who := p.users[h].SignPub.NKey()
	m, isMember := p.findMember(r, h)
	if isMember {
		have = membershipOf(m)
		if m.Status == bus.Invited && have.String() == want.String() {
			p.addNote("%s is invited to room %s, and has not accepted yet", h, r.Room)
		}
	} else {
		have.topics = p.formerTopics(r.Room, h)
		p.topics[membershipKey(r.Room, h)] = have.topics
	}
	before := have
	if m.Status == bus.Invited {
		before = membership{}
	}
	topicsDiffer := p.planTopics(r.RoomInfo, h, have, want)
	admit := func(role bus.RoomRole, until *time.Time) {
		stepPhase := phaseMembers
		mayLiftLimits := topicsDiffer || !isMember // the list of members may show a former key under another handle
		grant := bus.MemberGrant{Role: role, ExpiresAt: until, Topics: want.topics, AllTopics: want.allTopics && mayLiftLimits}
		widens := topicsDiffer && !have.topics.Includes(want.topics)
		lostRanks := have.permanentRole().Rank() - role.Rank()
		narrows := lostRanks > 0 || (lostRanks == 0 && topicsDiffer)
		if until == nil && narrows && !widens {
			stepPhase = phaseRevoke
		} else if !p.checkHandleOwner(h) {
			return
		}
		what := membership{role: role, until: until}
		topics := ""
		if topicsDiffer {
			topics = " (" + formatTopics(want.topics) + ")"
		}
		confirm := bus.Command("unibusctl room add %s %s --role %s", r.Room, h, role)
		if want.until != nil { // repeating the permanent role would undo the temporary one that follows
			confirm = bus.Command("unibusctl room add %s %s --role %s --expires %s", r.Room, h, want.role, want.until.Format(time.RFC3339))
		}
		if m.ByGroup && until == nil && role == have.permanentRole() {
			confirm = limitCommand(r.Room, h, want.topics) // room add would make the group's membership permanent
		} else if m.ByGroup && until == nil {
			p.addNote("%s has room %s through a single sign-on group; the role in the file is permanent, and outlasts the group", h, r.Room)
		}
		p.addStep(stepPhase, membershipKey(r.Room, h), fmt.Sprintf("make %s %s of room %s%s", h, what, r.Room, topics), confirm,
			func(ctx context.Context, a admin.Admin) (bus.Change, error) {
				return a.AdmitMember(ctx, r.Room, who, grant)
			})
		p.markWidening(widens || !before.covers(role, until))
		p.predictMember(r.Room, h, grant, have.topics)
		p.markMemberGift(r.Room, m, grant, widens)
		if r.Encrypted && role.Rank() > have.role.Rank() {
			p.addNote("an owner of room %s%s gives %s its key: %s", r.Room, formatOwners(r), h,
				bus.Command("unibusctl room rekey %s --admit %s", r.Room, h))
		}
	}
	lasting := want.permanentRole()
	if lasting != "" && (lasting != have.permanentRole() || topicsDiffer) {
		admit(lasting, nil)
		have = membership{role: lasting}
		topicsDiffer = false
		p.roles[r.Room][h] = lasting
	}
	if lasting == "" && have.permanentRole().Rank() < want.role.Rank() {
		p.noteLastingRole(r.Room, m)
	}
	isOutranked := have.permanentRole().Rank() >= want.role.Rank()
	if keepsTemporaryRole := have.until != nil && (want.until == nil || isOutranked); keepsTemporaryRole && m.Through == "" {
		p.addNote("%s is %s of room %s until %s, which the file does not say", h, have.role, r.Room, have.until.Format(time.RFC3339))
	}
	switch {
	case want.until == nil:
	case isOutranked:
		p.addDifference("%s: %s", term.Reworded(
			"%s is a permanent %s of room %s, which an expiry in the file does not change",
			"%s is %s of room %s for good, which an end in the file does not change", h, have.permanentRole(), r.Room),
			bus.Command("unibusctl room remove %s %s", r.Room, h))
		if topicsDiffer { // no step changes them, so the file's tests must see the present ones
			p.topics[membershipKey(r.Room, h)] = have.topics
			p.addDifference("%s keeps their topics in room %s (%s), because a temporary role cannot change them", h, r.Room, have.topics)
		}
	case topicsDiffer && m.Status == bus.Present && (have.permanentRole() != "" || m.ByGroup):
		p.addProblem("user %s has a permanent role in room %s, so a temporary one cannot have other topics: omit the topics, or first run %s",
			h, r.Room, bus.Command("unibusctl room remove %s %s", r.Room, h))
	case have.role != want.role || have.until == nil || !have.until.Equal(*want.until) || topicsDiffer:
		admit(want.role, want.until)
		p.roles[r.Room][h] = want.role
	}
}

// noteLastingRole reports the role that m keeps after their entry in the file expires, unless their group or invite gives it.
func (p *planner) noteLastingRole(id bus.RoomID, m bus.MemberInfo) {
	m.Role = membershipOf(m).permanentRole()
	isManagedElsewhere := m.ByGroup || p.invitedRooms.gives(p.users[m.Handle], id, m)
	isLeaving := p.file.Users[m.Handle].Status == bus.Revoked
	if m.Role != "" && !isManagedElsewhere && !isLeaving {
		p.addDifference("%s stays %s of room %s after the expiry in the file: name that role there, or apply again after %s",
			m.Handle, m.Role, id, bus.Command("unibusctl room remove %s %s", id, m.Handle))
	}
}

// predictMember records what the last step, which applies grant, does to user h. former has the topic permissions of an ended
// membership of h, which apply again unless grant names others.
func (p *planner) predictMember(id bus.RoomID, h bus.Handle, grant bus.MemberGrant, former *bus.TopicPermissions) {
	p.predictFor(h, "room "+string(id), func(u *holdings) {
		old, isMember := u.seats[id]
		next := seat{membership{role: grant.Role, until: grant.ExpiresAt, topics: former}, old.isByGroup}
		if isMember {
			next.topics = old.topics
		}
		namesTopics := grant.Topics != nil || grant.AllTopics
		if namesTopics {
			next.topics = grant.Topics
		}
		if grant.ExpiresAt != nil {
			next.afterwards = old.permanentRole()
		} else if !namesTopics || grant.Role != old.permanentRole() {
			next.isByGroup = false
		}
		u.setSeat(id, next)
	})
}

// markMemberGift records how long the additional access lasts that the last step gives by applying grant. m
// is the present membership, or zero.
func (p *planner) markMemberGift(id bus.RoomID, m bus.MemberInfo, grant bus.MemberGrant, liftsLimits bool) {
	lasting := membershipOf(m).permanentRole()
	isPresent := m.Status == bus.Present
	leavesGroup := m.ByGroup && grant.ExpiresAt == nil && grant.Role != lasting
	switch {
	case leavesGroup, liftsLimits && isPresent && lasting != "":
		p.markGift(id, nil)
	case p.lastStep().Widens, m.Through != "" && grant.ExpiresAt != nil:
		p.markGift(id, grant.ExpiresAt)
	}
}

// covers reports whether m has at least this role, and keeps it at least up to until. A nil until means permanently.
func (m membership) covers(role bus.RoomRole, until *time.Time) bool {
	hasForLongEnough := m.role.Rank() >= role.Rank() && !endsBefore(m.until, until)
	return hasForLongEnough || m.permanentRole().Rank() >= role.Rank()
}

// findMember returns the first member of r with the handle h. It skips revoked keys, whose invitations remain.
func (p *planner) findMember(r bus.RoomDetail, h bus.Handle) (bus.MemberInfo, bool) {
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
	if i, ok := index[h]; ok {
		return r.Members[i], true
	}
	return bus.MemberInfo{}, false
}

// formatOwners returns the names of a room's owners, in brackets, for a note.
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

// limitCommand returns the command that gives a member these topics and changes nothing else, or "" if there is none.
func limitCommand(id bus.RoomID, h bus.Handle, topics *bus.TopicPermissions) string {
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
	return bus.Command("unibusctl room add %s %s %s", id, h, flags)
}
