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

// Responder is a machine that may respond to a live request.
type Responder struct {
	NKey   string     `json:"nkey"`
	Handle bus.Handle `json:"handle"`
}

// Responders returns the active machines that write in a room and may read a topic, whether they are connected or not.
// These are the ones from which to expect a response to Room.RequestMany. It returns a bus.Forbidden error if the caller is
// limited to some topics of the room.
func (c *Client) Responders(ctx context.Context, id bus.RoomID, topic string) ([]Responder, error) {
	out, err := getJSON[struct{ Machines []Responder }](ctx, c, roomPath(id).join("/responders").withQuery("topic", topic))
	return out.Machines, err
}
