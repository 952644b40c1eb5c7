package client

import (
	"context"

	"unibus.internal/bus"
)

// Presence returns which members of a room are connected, and when the others were last seen. Only owners of the room
// may call it. It takes two seconds while a node is down.
func (c *Client) Presence(ctx context.Context, id bus.RoomID) (bus.RoomPresence, error) {
	return getJSON[bus.RoomPresence](ctx, c, roomPath(id).join("/presence"))
}

// Responder is a machine user that is allowed to answer requests sent with Room.RequestOne or Room.RequestMany.
type Responder struct {
	NKey   string     `json:"nkey"`
	Handle bus.Handle `json:"handle"`
}

// Responders tells you who to expect a response from when you call Room.RequestMany. It returns the active machine
// users that can write to the room and read the topic, whether or not they are connected. It returns a bus.Forbidden
// error if your own access is restricted to certain topics.
func (c *Client) Responders(ctx context.Context, id bus.RoomID, topic string) ([]Responder, error) {
	out, err := getJSON[struct{ Machines []Responder }](ctx, c, roomPath(id).join("/responders").withQuery("topic", topic))
	return out.Machines, err
}
