package access

import (
	"cmp"
	"maps"
	"slices"

	"unibus.internal/bus"
)

// checkLimits records a problem for each cluster limit that the plan would exceed, so that apply does not fail halfway.
func (p *planner) checkLimits() {
	roomCounts := maps.Clone(p.OtherRoomCounts)
	if roomCounts == nil {
		roomCounts = map[bus.Handle]int{}
	}
	for id, members := range p.roles {
		if p.rooms[id].Status != bus.RoomActive {
			continue
		}
		for h := range members {
			roomCounts[h]++
		}
		for _, m := range p.rooms[id].Members {
			if _, named := p.file.Rooms[id].Members[m.Handle]; m.Status == bus.Invited && !named {
				roomCounts[m.Handle]-- // they are not in the room
			}
		}
	}
	for _, h := range slices.Sorted(maps.Keys(roomCounts)) {
		if roomCounts[h] > bus.MaxRoomsPerUser {
			p.addProblem("%s would be in %d rooms, but the limit is %d", h, roomCounts[h], bus.MaxRoomsPerUser)
		}
	}
	if p.FreeBytes > 0 && p.reservedBytes > p.FreeBytes {
		p.addProblem("the new durable rooms would reserve %d MiB on each node, but only %d are left: archive others with --messages purge, "+
			"or raise STORAGE_GB in nodes.env", p.reservedBytes>>20, p.FreeBytes>>20)
	}
}

// runFileTests checks the tests of the file against the planned state.
func (p *planner) runFileTests() {
	for _, t := range p.file.Tests {
		_, named := p.file.Users[t.User]
		_, invited := p.invited[t.User]
		_, exists := p.rooms[t.Room]
		_, planned := p.file.Rooms[t.Room]
		hasRoom := exists || planned
		hasUser := named || invited || p.users[t.User].Handle != ""
		if !hasRoom || !hasUser {
			p.addProblem("%sthe test %q names a user or a room that does not exist%s", p.file.source.atLine(t.line), t.text,
				cmp.Or(p.suggestRoom(t.Room), p.suggestUser(t.User)))
			continue
		}
		role := p.roles[t.Room][t.User]
		if status := p.file.Users[t.User].Status; p.noAccess[t.User] || status == bus.Suspended || status == bus.Revoked {
			role = ""
		}
		roleAllows := role.Rank() > 0
		if t.Publish {
			roleAllows = roleAllows && role.MayPublish()
		}
		if isAllowed := roleAllows && p.allowsTopic(t); isAllowed != t.Allowed {
			p.addProblem("%sthe test %q fails", p.file.source.atLine(t.line), t.text)
		}
	}
}
