package api

import (
	"context"
	"net/http"

	"unibus.internal/bus"
)

func (a *api) showPresence(ctx context.Context, c *caller, in *roomPath) (bus.RoomPresence, error) {
	return a.presence.Report(ctx, c.state, in.Room)
}

// presenceOperations returns the route for the presence of a room's members.
func presenceOperations() []operation {
	at := exampleMember.AddedAt
	example := bus.RoomPresence{
		Room: "ops", At: at, Since: &at, Silent: []string{},
		Members: []bus.MemberPresence{{NKey: exampleMember.NKey, Handle: exampleMember.Handle, State: bus.PresenceConnected, LastSeen: &at}},
	}

	return []operation{
		queryOperation(operationSpec{
			id: "showPresence", method: http.MethodGet, path: "/v1/rooms/{room}/presence", tag: "rooms",
			summary: "Show which of a room's members are online",
			detail: "Available to the room's owners. For each member, it returns their state and when they were last seen. The " +
				"state is `unknown` if the member may be connected to a node that didn't respond. Such nodes are listed " +
				"in `silent`.",
			response: example, errors: []int{http.StatusForbidden, http.StatusNotFound, http.StatusConflict},
		}, roomPresence, (*api).showPresence),
	}
}
