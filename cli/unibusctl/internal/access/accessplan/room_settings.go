package accessplan

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	rules "unibus.internal/internal/control/access"
	"unibus.internal/internal/control/admin"
)

// This file exports and plans the settings of a room. accesstest.Fields lists those that a file must keep.

// exportRoom returns the access file entry for a room, without its members and hooks.
func (s State) exportRoom(r bus.RoomInfo) accessfile.Room {
	entry := accessfile.Room{Durable: r.Durable, Encrypted: r.Encrypted, Members: map[bus.Handle]accessfile.Member{}, Queues: s.exportQueues(r.Room)}
	if r.Description != "" {
		entry.Description = new(accessfile.Text(r.Description))
	}
	if r.Retention != nil {
		entry.Retention = accessfile.RetentionOf(*r.Retention)
	}
	entry.RestrictQueues = &r.RestrictQueues
	if to := s.grantTo(r); to != "" {
		entry.GrantTo = &to
	}
	return entry
}

// grantTo returns the room whose members' requests for access to r are approved automatically. It returns "" if that room is
// archived, because an archived room approves nobody and no access file may name it.
func (s State) grantTo(r bus.RoomInfo) bus.RoomID {
	archived := func(other bus.RoomDetail) bool { return other.Room == r.GrantTo && other.Status != bus.RoomActive }
	if r.GrantTo == "" || slices.ContainsFunc(s.Rooms, archived) {
		return ""
	}
	return r.GrantTo
}

// desiredRetention returns a room's current retention with the limits from its entry in the file applied. If that
// change isn't allowed, it records a problem and returns the current retention.
func (p *planner) desiredRetention(room bus.RoomInfo, want accessfile.Room) bus.Retention {
	p.setErrorLocation("rooms", room.Room, "retention")
	defer p.setErrorLocation("rooms", room.Room)

	var current bus.Retention
	if room.Retention != nil {
		current = *room.Retention
	}
	next, err := want.Retention.ApplyTo(current)
	if err != nil {
		p.addProblem("room %s: retention: %v", room.Room, err)
		return current
	}

	_, exists := p.rooms[room.Room] // false for a room that the plan creates
	shrinks := exists && next.WithDefaults().MaxBytes < current.WithDefaults().MaxBytes
	switch {
	case exists && next.State != current.State:
		p.addProblem("room %s has state: %t in its retention, which cannot be changed", room.Room, current.State)
	case shrinks && next.State:
		p.addProblem("room %s is a state room (it keeps the latest value per topic), so its retention limits cannot shrink", room.Room)
	case current.Jobs && !next.Jobs:
		p.addProblem("room %s has jobs: true in its retention, which cannot be undone", room.Room)
	case shrinks && next.Jobs:
		p.addProblem("room %s is a job room (it stores jobs for queues), so its retention limits cannot shrink", room.Room)
	case next.Jobs && room.Encrypted:
		p.addProblem("room %s is encrypted, and cannot be a job room", room.Room)
	default:
		return next
	}
	return current
}

// planRoomSettings plans the changes to a room's description, queue group restriction and retention, from the room's
// entry in the access file, want. The room must exist or be created by an earlier step.
func (p *planner) planRoomSettings(room bus.RoomInfo, want accessfile.Room) {
	roomID := room.Room
	if want.Description != nil && string(*want.Description) != room.Description {
		description, err := bus.ParseDescription(string(*want.Description))
		if err != nil {
			p.addProblem("room %s: %v", roomID, err)
		}
		p.addRoomPatchStep(phaseRooms, roomID, fmt.Sprintf("set the description of room %s", roomID),
			"" /* confirmCommand */, bus.RoomPatch{Description: &description})
	}

	p.planRestrictQueues(room, want.RestrictQueues)

	// The rest is about the retention: how many messages the room stores, and for how long.
	if room.Retention == nil {
		return // the room stores nothing, or an earlier step sets its retention
	}
	wantRetention := p.desiredRetention(room, want)
	changes, deletesMessages := accessfile.RetentionChanges(*room.Retention, wantRetention)
	if len(changes) == 0 {
		return
	}

	description := fmt.Sprintf("change the retention of room %s: %s", roomID, strings.Join(changes, ", "))
	if deletesMessages {
		description += "; this deletes the messages beyond the new limit"
	}

	p.reservedBytes += max(0, wantRetention.WithDefaults().MaxBytes-room.Retention.WithDefaults().MaxBytes) // a higher max_bytes reserves more disk on each node

	// Steps with the same conflict key run one at a time. nextThrottleKey cycles through a few keys, so that only a few
	// streams change at once.
	p.addStep(phaseRooms, p.nextThrottleKey(), description, "" /* confirmCommand */, func(ctx context.Context, a admin.Admin) (bus.Change, error) {
		return a.PatchRoom(ctx, roomID, bus.RoomPatch{Retention: &wantRetention})
	})
	p.lastStep().Changes = true // the step modifies something, rather than adding or removing it

	// Deleted messages are gone, and a room that has become a job room (Jobs) can't be converted back.
	if deletesMessages || wantRetention.Jobs != room.Retention.Jobs {
		p.markIrreversible()
	}
}

// planRestrictQueues plans the change to a room's restrict_queues setting, which keeps its readers from joining
// arbitrary queue groups. A nil want leaves the setting unchanged.
func (p *planner) planRestrictQueues(room bus.RoomInfo, want *bool) {
	roomID := room.Room
	patch := bus.RoomPatch{RestrictQueues: want}
	switch {
	case want == nil, *want == room.RestrictQueues: // nothing to change
	case *want:
		// Restricting takes a permission away, so it runs early with the revocations. The command is what the admin
		// should repeat if some nodes don't confirm a revocation.
		p.addRoomPatchStep(phaseRevoke, roomID, fmt.Sprintf("restrict the queue groups of room %s; its readers reconnect", roomID),
			bus.Command("unibusctl room set %s --restrict-queues", roomID), patch)
	default:
		// Lifting the restriction gives a permission. It isn't a revocation, so it needs no such command, but the plan
		// marks it as widening access.
		p.addRoomPatchStep(phaseMembers, roomID, fmt.Sprintf("let the readers of room %s join any queue group", roomID), "", patch)
		p.setLastStepWidens(true)
	}
}

func (p *planner) addRoomPatchStep(stepPhase phase, roomID bus.RoomID, description, confirmCommand string, patch bus.RoomPatch) {
	p.addStep(stepPhase, roomID, description, confirmCommand, func(ctx context.Context, a admin.Admin) (bus.Change, error) {
		return a.PatchRoom(ctx, roomID, patch)
	})
}

// planGrantTo plans the changes to each room's grant_to setting. If room "prod" has "grant_to: oncall", the members of
// "oncall" get their access requests for "prod" approved automatically. It runs after all rooms are planned, because
// the setting refers to another room.
func (p *planner) planGrantTo() {
	for _, roomID := range slices.Sorted(maps.Keys(p.file.Rooms)) {
		room, exists := p.rooms[roomID]
		if !exists {
			continue // the room is not created until it has an owner
		}

		p.setErrorLocation("rooms", roomID, "grant_to")
		current := p.grantTo(room.RoomInfo)

		// In the oldest file format, leaving the setting out means "unchanged", and isStated is false. In later ones it
		// means "none".
		want, isStated := accessfile.SettingOrDefault(p.file, p.file.Rooms[roomID].GrantTo, "")
		if !isStated && current != "" {
			p.addNote("room %s lets the members of room %s in, which the file does not say: write grant_to: %s, or grant_to: \"\"",
				roomID, current, current)
		}
		if !isStated || want == current {
			continue
		}

		// Clear the old setting early, with the revocations, and set the new one later.
		if current != "" {
			p.addRoomPatchStep(phaseRevoke, roomID, fmt.Sprintf("stop approving requests for room %s from members of %s", roomID, current),
				bus.Command("unibusctl room set %s --grant-to ''", roomID), bus.RoomPatch{GrantTo: new(bus.RoomID(""))})
		}
		if want != "" && p.mayGrantTo(room, want) {
			p.addRoomPatchStep(phaseMembers, roomID, fmt.Sprintf("approve requests for room %s from members of %s", roomID, want),
				"" /* confirmCommand */, bus.RoomPatch{GrantTo: &want})
			p.setLastStepWidens(true)

			// Have the planner check that the caller may give permanent access to the room. Control marks a setting
			// with which the caller could get back in after losing their own access.
			p.requireCallerAccessUntil(rules.Delegation{Room: roomID, Control: true})
		}
	}
}

// mayGrantTo reports whether room may have the grant_to setting `to`, which automatically approves the access requests
// of the members of that other room. If not, it records a problem so that apply does not fail halfway, or a note if the
// other room can't be created yet.
func (p *planner) mayGrantTo(room bus.RoomDetail, to bus.RoomID) bool {
	other, exists := p.rooms[to]
	_, isInFile := p.file.Rooms[to]
	switch {
	case room.Encrypted:
		p.addProblem("room %s is encrypted, and cannot have grant_to: only its owners can admit people", room.Room)
	case to == room.Room:
		p.addProblem("room %s: grant_to names the room itself", room.Room)
	case !exists && isInFile: // the other room is created only when its invited owner has joined
		p.awaitsInvitee = true
		p.addNote("grant_to of room %s waits until room %s exists", room.Room, to)
	case other.Status != bus.RoomActive:
		p.addProblem("room %s: grant_to names room %.40q, which is archived or does not exist%s", room.Room, to, p.suggestRoom(to))
	default:
		return true
	}
	return false
}
