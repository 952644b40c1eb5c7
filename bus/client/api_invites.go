package client

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"strings"

	"unibus.internal/bus"
)

// CreateInvite creates an invite, a token with which a new user registers, or many hosts if i.Reusable is set. The token is
// returned only by this call. The request is not retried. If the response is lost, nobody has the token, and the
// unused invite exists until it expires.
func (c *Client) CreateInvite(ctx context.Context, i bus.NewInvite) (bus.InviteCreated, error) {
	in := nonZeroParams("handle", i.Handle, "rooms", i.Rooms, "expires_in_seconds", i.TTL, "access_seconds", i.Access,
		"access_until", i.Until, "app_accounts", i.Accounts, "default_app_account", i.DefaultAccount)
	in["role"] = i.Role
	if i.Reusable != nil {
		in["reusable"] = i.Reusable
	}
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

// TakeOverInvite makes the caller the admin on whose rights a reusable invite rests, so that it survives the departure of its
// creator. That must happen before the departure. already reports that the caller was that admin before.
func (c *Client) TakeOverInvite(ctx context.Context, id string) (info bus.InviteInfo, already bool, err error) {
	out, err := sendIdempotent[struct {
		Invite  bus.InviteInfo
		Already bool
	}](ctx, c, http.MethodPost, pathOf("/v1/invites/"+url.PathEscape(id)+"/take-over"), nil)
	return out.Invite, out.Already, err
}

// RenewInvite gives a reusable invite a new token and a new expiry, also if it has ended, and makes the caller its admin. The
// old token stops working. The invite keeps its hosts, so they can be rebuilt with the new token. The request is not retried; if
// the response is lost, call it again.
func (c *Client) RenewInvite(ctx context.Context, id string, r bus.InviteRenewal) (bus.InviteCreated, error) {
	in := nonZeroParams("expires_in_seconds", r.TTL, "max_uses", r.MaxUses)
	out, err := postOnce[struct{ Invite bus.InviteCreated }](ctx, c, pathOf("/v1/invites/"+url.PathEscape(id)+"/renew"), in)
	return out.Invite, err
}

// RevokeInviteUsers withdraws a reusable invite, revokes every user whom it has enrolled, and closes their connections. It
// spares users who have been made admins. If the result is not Verified, repeat the call.
func (c *Client) RevokeInviteUsers(ctx context.Context, id string) (bus.Change, error) {
	return sendIdempotent[bus.Change](ctx, c, http.MethodPost, pathOf("/v1/invites/"+url.PathEscape(id)+"/revoke-users"), nil)
}

// EnrollHost is like Enroll, for a host that starts unattended. It retries until the registration is confirmed, a node refuses
// it definitely, or ctx ends. So it outlasts the failure of a node, and waits until a handle can be reclaimed.
func (c *Client) EnrollHost(ctx context.Context, token string, handle bus.Handle) (bus.Change, error) {
	for round := 0; ; round++ {
		change, err := c.Enroll(ctx, token, handle)
		isConfirmed := err == nil && change.Verified
		isRefused := err != nil && bus.CodeOf(err) != bus.Unavailable
		if isConfirmed || isRefused || !sleep(ctx, maxRetryAfter+backoffAfter(round)) {
			return change, err
		}
	}
}

// maxBusyRounds bounds how long Enroll waits for busy nodes if its context has no deadline.
const maxBusyRounds = 60

// Enroll redeems an invite token to register the caller's key as a new user. handle may be empty if the invite
// specifies one, or is reusable. The request is retried if its response is lost, because the same key may repeat it to
// complete its registration. It is also retried while the nodes are busy, as when a fleet starts behind one address.
func (c *Client) Enroll(ctx context.Context, token string, handle bus.Handle) (bus.Change, error) {
	in := nonZeroParams("handle", handle)
	in["token"] = strings.TrimSpace(token) // the token may come from a file, with a final line feed
	body, _ := json.Marshal(in)            // two strings cannot fail to marshal
	r := request{method: http.MethodPost, apiPath: pathOf("/v1/enroll"), body: body, idempotent: true, wantsJSON: true}
	for round := 0; ; round++ {
		resp, err := c.send(ctx, r)
		if err != nil {
			return bus.Change{}, err
		}
		isBusy := resp.status == http.StatusTooManyRequests && resp.retryAfter() <= maxRetryAfter
		if !isBusy || round == maxBusyRounds || !sleep(ctx, resp.retryAfter()+backoffAfter(round)) {
			return decodeResponse[bus.Change](resp, r.method+" "+r.path)
		}
	}
}
