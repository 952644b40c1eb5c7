package client

import (
	"context"
	"net/http"
	"net/url"

	"unibus.internal/bus"
)

// CreateInvite creates an invite, a token with which a new user registers. The token is returned only by this call. The
// request is not retried. If the response is lost, nobody has the token, and the unused invite exists until it expires.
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

// WithdrawInvite invalidates an unused invite. already reports whether the invite was invalid before the call. The
// request is retried if its response is lost.
func (c *Client) WithdrawInvite(ctx context.Context, id string) (info bus.InviteInfo, already bool, err error) {
	out, err := sendIdempotent[struct {
		Invite  bus.InviteInfo
		Already bool
	}](ctx, c, http.MethodDelete, pathOf("/v1/invites/"+url.PathEscape(id)), nil)
	return out.Invite, out.Already, err
}

// Enroll redeems an invite token to register the caller's key as a new user. handle may be empty if the invite
// specifies one. The request is retried if its response is lost, because the same key may repeat it to complete its
// registration.
func (c *Client) Enroll(ctx context.Context, token string, handle bus.Handle) (bus.Change, error) {
	in := nonZeroParams("handle", handle)
	in["token"] = token
	return sendIdempotent[bus.Change](ctx, c, http.MethodPost, pathOf("/v1/enroll"), in)
}
