package client

import (
	"context"
	"net/http"
	"net/url"

	"unibus.internal/bus"
)

// CreateInvite creates an invite. Only this response contains its token. It is not retried. After a
// lost response nobody has the token, and the unused invite exists until it expires.
func (c *Client) CreateInvite(ctx context.Context, i bus.NewInvite) (bus.InviteCreated, error) {
	in := nonZeroParams("handle", i.Handle, "rooms", i.Rooms, "expires_in_seconds", i.TTL, "access_seconds", i.Access,
		"access_until", i.Until)
	in["role"] = i.Role
	out, err := postOnce[struct{ Invite bus.InviteCreated }](ctx, c, pathOf("/v1/invites"), in)
	return out.Invite, err
}

// Invites returns all invites that the services still remember, the newest first.
func (c *Client) Invites(ctx context.Context) ([]bus.InviteInfo, error) {
	out, err := getJSON[struct{ Invites []bus.InviteInfo }](ctx, c, pathOf("/v1/invites"))
	return out.Invites, err
}

// WithdrawInvite makes an open invite invalid. already reports that it was invalid
// before. It is retried.
func (c *Client) WithdrawInvite(ctx context.Context, id string) (info bus.InviteInfo, already bool, err error) {
	out, err := sendIdempotent[struct {
		Invite  bus.InviteInfo
		Already bool
	}](ctx, c, http.MethodDelete, pathOf("/v1/invites/"+url.PathEscape(id)), nil)
	return out.Invite, out.Already, err
}

// Enroll uses an invite to register the caller's key as a new user. handle may be
// empty if the invite names one. It is retried, because the same key may complete its
// registration.
func (c *Client) Enroll(ctx context.Context, token string, handle bus.Handle) (bus.Change, error) {
	in := nonZeroParams("handle", handle)
	in["token"] = token
	return sendIdempotent[bus.Change](ctx, c, http.MethodPost, pathOf("/v1/enroll"), in)
}
