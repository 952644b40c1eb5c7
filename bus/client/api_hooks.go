package client

import (
	"context"
	"net/http"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
)

// Hooks returns the webhooks of the room q.Room. If q.Room is empty, it returns those of all the caller's rooms, or of
// all rooms if the caller is an admin. Only admins may use HookQuery.SeenBy.
func (c *Client) Hooks(ctx context.Context, q bus.HookQuery) ([]bus.HookInfo, error) {
	out, err := getJSON[struct{ Hooks []bus.HookInfo }](ctx, c, pathOf("/v1/hooks").withQuery("room", q.Room, "seen_by", q.SeenBy))
	return out.Hooks, err
}

// CreateHook creates a webhook, through which anybody who has its secret can post to a durable room. The secret is
// returned only by this call. The request is not retried. If the response is lost, nobody has the secret, and the hook
// exists until it is revoked.
func (c *Client) CreateHook(ctx context.Context, id bus.RoomID, h bus.NewHook) (bus.HookCreated, error) {
	in := apibody.CreateHook{
		Name: h.Name, Topic: h.Topic, Template: h.Template, Signed: h.Signed, Reads: h.Reads,
		ExpiresIn: apibody.Seconds(h.TTL), Expect: apibody.Seconds(h.Expect),
	}
	return postOnce[bus.HookCreated](ctx, c, roomPath(id).join("/hooks"), in)
}

// RenewHook replaces the secret of a webhook. The new secret is valid for ttl, truncated to seconds. A ttl of 0 means
// forever, and nil means the same lifetime as the previous secret. The request is not retried.
func (c *Client) RenewHook(ctx context.Context, id bus.RoomID, name bus.HookName, ttl *time.Duration) (bus.HookCreated, error) {
	in := apibody.RenewHook{ExpiresIn: (*apibody.Seconds)(ttl)}
	return postOnce[bus.HookCreated](ctx, c, roomPath(id).join("/hooks/").joinName(name).join("/renew"), in)
}

// RevokeHook disables a webhook permanently. The request is retried if its response is lost, and the result may then
// say that the hook was already revoked.
func (c *Client) RevokeHook(ctx context.Context, id bus.RoomID, name bus.HookName) (bus.Change, error) {
	return sendIdempotent[bus.Change](ctx, c, http.MethodDelete, roomPath(id).join("/hooks/").joinName(name), nil)
}
