package change

import (
	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
)

// presentMembers returns the users who are in a room.
func presentMembers(state access.State, id bus.RoomID) (users []bus.UserKey) {
	for _, m := range state.Members(id) {
		if m.Status == bus.Present {
			users = append(users, m.User)
		}
	}
	return users
}
