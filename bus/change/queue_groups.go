package change

import (
	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

// checkRestrictQueuesLevel returns an error if restrict, a room's RestrictQueues setting, is true while the cluster may still
// run older auth services that would ignore it.
func checkRestrictQueuesLevel(state access.State, restrict bool) error {
	if !restrict {
		return nil
	}
	return requireLevel(state, stream.Level8, "restricted queue groups need")
}

// presentMembers returns the users who are in a room.
func presentMembers(state access.State, id bus.RoomID) (users []bus.UserKey) {
	for _, m := range state.Members(id) {
		if m.Status == bus.Present {
			users = append(users, m.User)
		}
	}
	return users
}
