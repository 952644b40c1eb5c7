package access

import (
	"slices"

	"unibus.internal/bus"
)

// DependentRooms returns the other rooms in which the change c may have made a user lose a membership. Such memberships
// were approved automatically because the user belonged to c.Room, and they expire without any write to their own
// room's records.
func (s State) DependentRooms(c Change) (rooms []bus.RoomID) {
	if c.Room == "" {
		return nil
	}

	for _, user := range s.Affected(c) {
		for e := range withPrefix(s.table.memberships, user.Hex()+" ") {
			if e.member == nil || e.member.fields.Through != c.Room { // Through names the room on which a membership depends
				continue
			}

			// effectiveMembership clears Through once the membership has expired.
			if m := e.membership(); effectiveMembership(s, m).Through == "" && !slices.Contains(rooms, m.Room) {
				rooms = append(rooms, m.Room)
			}
		}
	}
	return rooms
}
