package access

import (
	"slices"

	"unibus.internal/bus"
)

// DependentRooms returns the other rooms in which c may have ended a membership. Those memberships were granted through a
// membership in c.Room, and end without any write to their own room's records.
func (s State) DependentRooms(c Change) (rooms []bus.RoomID) {
	if c.Room == "" {
		return nil
	}
	for _, user := range s.Affected(c) {
		for e := range withPrefix(s.table.memberships, user.Hex()+" ") {
			if e.member == nil || e.member.rest.Through != c.Room {
				continue
			}
			if m := e.membership(); effectiveMembership(s, m).Through == "" && !slices.Contains(rooms, m.Room) {
				rooms = append(rooms, m.Room)
			}
		}
	}
	return rooms
}
