package client

import (
	"context"
	"net/http"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
)

// Forwarder returns the stored state of one of the caller's forwarders, and the node's current time. A forwarder is a
// worker that delivers a durable room's messages elsewhere. Hosts with the same identity share its state. The revision
// is 0 if no state is stored yet.
func (c *Client) Forwarder(ctx context.Context, id bus.RoomID, name bus.HookName) (bus.ForwardInfo, time.Time, error) {
	return c.forwarderRequest(ctx, http.MethodGet, id, name, nil)
}

// UpdateForwarder replaces the stored state of a forwarder (a worker that delivers a room's messages elsewhere),
// provided that its revision still equals revision. It returns the new state and the node's current time.
//
// If the revision differs, it returns a bus.Conflict error. The conflict may be with the caller's own write, if the
// response to that write was lost.
func (c *Client) UpdateForwarder(
	ctx context.Context, id bus.RoomID, name bus.HookName, state bus.Forward, revision uint64,
) (bus.ForwardInfo, time.Time, error) {
	in := apibody.SaveForwarder{
		Revision: revision, Next: state.Next, Holder: state.Holder, Since: state.Since, Stuck: state.Stuck, Why: state.Why,
		Ended: state.Ended,
	}
	if !state.At.IsZero() {
		in.At = &state.At
	}
	return c.forwarderRequest(ctx, http.MethodPut, id, name, in)
}

// forwarderRequest reads or writes a forwarder's stored state. It returns that state and the node's current time.
func (c *Client) forwarderRequest(
	ctx context.Context, method string, id bus.RoomID, name bus.HookName, body any,
) (bus.ForwardInfo, time.Time, error) {
	path := roomPath(id).join("/forwards/").joinName(name)
	out, err := sendIdempotent[struct {
		Forward bus.ForwardInfo
		Now     time.Time
	}](ctx, c, method, path, body)
	return out.Forward, out.Now, err
}

// Forwarders lists the forwarders of a room, or of all rooms of the caller if id is empty.
func (c *Client) Forwarders(ctx context.Context, id bus.RoomID) ([]bus.ForwardInfo, error) {
	out, err := getJSON[struct{ Forwards []bus.ForwardInfo }](ctx, c, pathOf("/v1/forwards").withQuery("room", id))
	return out.Forwards, err
}
