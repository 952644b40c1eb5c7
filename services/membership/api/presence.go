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
			summary: "Show which members are connected, and when the others were last seen",
			detail: "Owners only. The state of a member is connected, offline or unknown. It is unknown if the member may be " +
				"connected to one of the nodes in silent, which have not responded.",
			response: example, errors: []int{http.StatusForbidden, http.StatusNotFound, http.StatusConflict},
		}, roomPresence, (*api).showPresence),
	}
}
