package client

import (
	"context"
	"net/http"
	"time"

	"unibus.internal/bus"
)

// Forward is a handle to the stored state of one of the caller's forwarders in a durable room. Several
// machines with the same identity share it.
type Forward struct {
	api  *Client
	path apiPath
}

// Forward returns a handle to the forwarder with that name, without making a request.
func (c *Client) Forward(id bus.RoomID, name bus.HookName) Forward {
	return Forward{c, roomPath(id).join("/forwards/").joinName(name)}
}

// Read returns the forwarder's state and the node's current time. The revision is 0 if no state is
// stored yet.
func (f Forward) Read(ctx context.Context) (bus.ForwardInfo, time.Time, error) {
	return f.send(ctx, http.MethodGet, nil)
}

// Keep replaces the forwarder's state if its revision still matches. Otherwise the error is Conflict,
// which the caller's own write can cause if its response was lost.
func (f Forward) Keep(ctx context.Context, is bus.Forward, revision uint64) (bus.ForwardInfo, time.Time, error) {
	return f.send(ctx, http.MethodPut, nonZeroParams("revision", revision, "next", is.Next, "at", is.At, "holder",
		is.Holder, "since", is.Since, "stuck", is.Stuck, "why", is.Why, "ended", is.Ended))
}

func (f Forward) send(ctx context.Context, method string, in any) (bus.ForwardInfo, time.Time, error) {
	out, err := requestJSON[struct {
		Forward bus.ForwardInfo
		Now     time.Time
	}](ctx, f.api, request{method: method, apiPath: f.path, idempotent: true, newRoute: true}, in)
	return out.Forward, out.Now, err
}

// Forwards lists the forwarders of a room, or of all rooms of the caller if id is empty.
func (c *Client) Forwards(ctx context.Context, id bus.RoomID) ([]bus.ForwardInfo, error) {
	out, err := requestJSON[struct{ Forwards []bus.ForwardInfo }](ctx, c, request{
		method:  http.MethodGet,
		apiPath: pathOf("/v1/forwards").withQuery("room", id), idempotent: true, newRoute: true,
	}, nil)
	return out.Forwards, err
}
