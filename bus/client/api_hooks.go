package client

import (
	"context"
	"net/http"
	"time"

	"unibus.internal/bus"
)

// Hooks returns the hooks of a room. Without a room, it returns those of all rooms
// that the caller is in, or of all rooms if the caller is an admin. Only admins may
// use HookQuery.SeenBy.
func (c *Client) Hooks(ctx context.Context, q bus.HookQuery) ([]bus.HookInfo, error) {
	out, err := getJSON[struct{ Hooks []bus.HookInfo }](ctx, c, pathOf("/v1/hooks").withQuery("room", q.Room, "seen_by", q.SeenBy))
	return out.Hooks, err
}

// CreateHook creates a hook, through which everybody who has its secret can send messages to a durable
// room. Only this response contains the secret. It is not retried. After a lost response nobody has
// the secret, and the hook exists until it is revoked.
func (c *Client) CreateHook(ctx context.Context, id bus.RoomID, h bus.NewHook) (bus.HookCreated, error) {
	in := nonZeroParams("topic", h.Topic, "template", h.Template, "expires_in_seconds", h.TTL, "signed", h.Signed, "reads", h.Reads,
		"expect_seconds", h.Expect)
	in["name"] = h.Name
	return postOnce[bus.HookCreated](ctx, c, roomPath(id).join("/hooks"), in)
}

// RenewHook replaces the secret of a hook. The new secret is valid for ttl, in whole seconds. 0 means
// forever, and nil means for as long as the previous one. It is not retried.
func (c *Client) RenewHook(ctx context.Context, id bus.RoomID, name bus.HookName, ttl *time.Duration) (bus.HookCreated, error) {
	in := map[string]any{}
	if ttl != nil {
		in["expires_in_seconds"] = int64(*ttl / time.Second)
	}
	return postOnce[bus.HookCreated](ctx, c, roomPath(id).join("/hooks/").joinName(name).join("/renew"), in)
}

// RevokeHook ends a hook permanently. It is retried, and then reports that the hook was already
// revoked.
func (c *Client) RevokeHook(ctx context.Context, id bus.RoomID, name bus.HookName) (bus.Change, error) {
	return sendIdempotent[bus.Change](ctx, c, http.MethodDelete, roomPath(id).join("/hooks/").joinName(name), nil)
}
