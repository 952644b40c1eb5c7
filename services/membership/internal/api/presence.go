package api

import (
	"context"
	"net/http"

	"unibus.internal/bus"
	"unibus.internal/services/membership/internal/api/route"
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
		queryOperation(route.Spec{
			ID: "showPresence", Method: http.MethodGet, Path: "/v1/rooms/{room}/presence", Tag: "rooms",
			Summary: "Show which of a room's members are online",
			Detail: "Available to the room's owners. For each member, it returns their state and when they were last seen. The " +
				"state is `unknown` if the member may be connected to a node that didn't respond. Such nodes are listed " +
				"in `silent`.",
			Response: example, Errors: []int{http.StatusForbidden, http.StatusNotFound, http.StatusConflict},
		}, roomPresence, (*api).showPresence),
	}
}
