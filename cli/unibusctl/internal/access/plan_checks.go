package access

import (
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
