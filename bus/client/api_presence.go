package client

import (
	"context"

	"unibus.internal/bus"
)

// Presence returns which members of a room are connected, and when the others were last seen. Only owners of the room may
// call it. It needs a cluster of level 8, and takes two seconds while a node is down.
func (c *Client) Presence(ctx context.Context, id bus.RoomID) (bus.RoomPresence, error) {
	return getJSON[bus.RoomPresence](ctx, c, roomPath(id).join("/presence"))
}
