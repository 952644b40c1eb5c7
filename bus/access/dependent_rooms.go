package access

import (
	"slices"

	"unibus.internal/bus"
)

// DependentRooms returns the other rooms in which a change may have ended a membership, because it was granted through
// the room of the change. No record of those rooms changes then.
func (s State) DependentRooms(c Change) (rooms []bus.RoomID) {
	if c.Room == "" {
		return nil
	}
	for _, user := range s.Affected(c) {
		for e := range withPrefix(s.table.memberships, user.Hex()+" ") {
			if m := e.member; m != nil && m.Through == c.Room && effectiveMembership(s, *m).Through == "" &&
				!slices.Contains(rooms, m.Room) {
				rooms = append(rooms, m.Room)
			}
		}
	}
	return rooms
}
