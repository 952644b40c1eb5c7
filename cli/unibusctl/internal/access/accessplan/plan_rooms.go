package accessplan

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/internal/control/admin"
)

// planRoom plans the steps that make one room match its entry in the file: the room itself, and its settings, members,
// hooks and queues.
func (p *planner) planRoom(roomID bus.RoomID, want accessfile.Room) {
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
		} else if u.Handle == "" && members[username].Role != "" { // the user hasn't joined yet
			p.roles[roomID][username] = members[username].Role // the role that they have when they join
			p.planTopics(current.RoomInfo, username, accessfile.Membership{}, members[username].Membership)
		}
	}

	p.planHooks(roomID, want)
	p.planQueues(current.RoomInfo, want)
	p.planUnlistedMembers(roomID, current.Members, want)
	if !hasOwner {
		p.warnIfLastOwnerLeaves(current, members)
	}
}

// warnIfLastOwnerLeaves warns if the plan ends the role of every permanent owner of a room. It must run after the members
// are planned, and only if none of their entries names a permanent owner.
func (p *planner) warnIfLastOwnerLeaves(room bus.RoomDetail, entries map[bus.Handle]memberEntry) {
	var leaving []string
	for _, m := range room.Members {
		if m.Status != bus.Present || m.UserStatus == bus.Revoked || accessfile.MembershipOf(m).PermanentRole() != bus.Owner {
			continue
		}

		// An entry ends the permanent role, unless the member's single sign-on groups give it.
		_, hasEntry := entries[m.Handle]
		if p.roles[room.Room][m.Handle] == bus.Owner && (!hasEntry || m.ByGroup) {
			return
		}
		leaving = append(leaving, string(m.Handle))
	}

	if len(leaving) > 0 {
		slices.Sort(leaving)
		p.warnings = append(p.warnings, fmt.Sprintf("room %s loses its last permanent owner (%s): add `NAME: owner` to its members",
			room.Room, FormatNameList(leaving)))
	}
}

// planNewRoom adds the step that creates a room with the given owner. It records the room in the planner, and returns
// it as it will be after that step.
func (p *planner) planNewRoom(roomID bus.RoomID, owner bus.Handle, want accessfile.Room) bus.RoomDetail {
	request := bus.NewRoom{
		Room: roomID, Owner: p.users[owner].SignPub.NKey(),
		Durable:   want.Durable,
		Encrypted: want.Encrypted,
	}
	if want.Description != nil {
		request.Description = string(*want.Description)
	}
	request.Retention = p.desiredRetention(bus.RoomInfo{Room: roomID}, want)
	request.OpenQueues = want.RestrictQueues != nil && !*want.RestrictQueues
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
	p.addStep(phaseRooms, conflictKey, fmt.Sprintf("create room %s, owned by %s", roomID, owner), "",
		func(ctx context.Context, a admin.Admin) (bus.Change, error) { return a.CreateRoom(ctx, request) })
	p.recordChange("room "+string(roomID), bus.PlannedChange{
		Action: bus.PlanCreateRoom, User: p.users[owner].SignPub, Room: roomID, Encrypted: want.Encrypted,
	})

	// Let later steps see the new room.
	room := bus.RoomDetail{
		Room: roomID, Status: bus.RoomActive, Durable: want.Durable,
		Encrypted: want.Encrypted, Description: request.Description,
	}
	room.RestrictQueues = !request.OpenQueues
	room.Members = []bus.MemberInfo{{SignPub: p.users[owner].SignPub, Handle: owner, Role: bus.Owner, Status: bus.Present}}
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
func (p *planner) planMakeDurable(room bus.RoomDetail, want accessfile.Room) bus.RoomDetail {
	roomID := room.Room
	retention := p.desiredRetention(room.RoomInfo, want)
	patch := bus.RoomPatch{Durable: true}
	if want.Retention != nil {
		patch.Retention = &retention
	}
	p.reservedBytes += retention.WithDefaults().MaxBytes // the disk space that the plan's new streams need on each node

	// nextThrottleKey limits how many streams are created at a time.
	p.addStep(phaseRooms, p.nextThrottleKey(), fmt.Sprintf("make room %s durable", roomID), "",
		func(ctx context.Context, a admin.Admin) (bus.Change, error) {
			return a.PatchRoom(ctx, roomID, patch)
		})
	p.markIrreversible()

	room.Durable = true
	p.rooms[roomID] = room
	return room
}
