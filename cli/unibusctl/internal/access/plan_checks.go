package access

import (
	"maps"
	"slices"

	"unibus.internal/bus"
)

// checkLimits records a problem if the plan would exceed the limit on rooms per user, or the free storage, so that
// apply does not fail halfway.
func (p *planner) checkLimits() {
	// Count each user's rooms, starting with those whose members weren't read.
	roomCounts := maps.Clone(p.OtherRoomCounts)
	if roomCounts == nil {
		roomCounts = map[bus.Handle]int{}
	}
	for id, members := range p.roles { // p.roles has each room's members once the plan is applied
		if p.rooms[id].Status != bus.RoomActive {
			continue
		}
		for username := range members {
			roomCounts[username]++
		}
		for _, m := range p.rooms[id].Members {
			if _, isInFile := p.file.Rooms[id].Members[m.Handle]; m.Status == bus.Invited && !isInFile {
				roomCounts[m.Handle]-- // only invited, so not in the room
			}
		}
	}

	for _, username := range slices.Sorted(maps.Keys(roomCounts)) {
		if roomCounts[username] > bus.MaxRoomsPerUser {
			p.addProblem("%s would be in %d rooms, but the limit is %d", username, roomCounts[username], bus.MaxRoomsPerUser)
		}
	}

	if p.FreeBytes > 0 && p.reservedBytes > p.FreeBytes {
		p.addProblem("the new durable rooms would reserve %d MiB on each node, but only %d are left: archive others with --messages purge, "+
			"or raise STORAGE_GB in nodes.env", p.reservedBytes>>20, p.FreeBytes>>20)
	}
}
