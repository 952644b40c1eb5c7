package client

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/apiconn"
	"unibus.internal/bus/internal/pace"
	"unibus.internal/bus/wire/apibody"
)

// CreateInvite creates a token that lets a new user register. Set i.Reusable to let many hosts register with the same
// token. Save the token, because you can't retrieve it later.
//
// The request is not retried. If the response is lost, the invite remains unused until it expires.
func (c *Client) CreateInvite(ctx context.Context, i bus.NewInvite) (bus.InviteCreated, error) {
	i.Accounts = bus.AccountsWithDefaults(i.Accounts) // during an upgrade, a node that lacks these defaults may answer
	in := apibody.CreateInvite{
		Role: i.Role, Handle: i.Handle, Rooms: i.Rooms, Reusable: i.Reusable, Accounts: i.Accounts, DefaultAccount: i.DefaultAccount,
		ExpiresIn: apibody.Seconds(i.TTL), Access: apibody.Seconds(i.Access), AccessUntil: i.Until, Home: i.Home,
	}
	out, err := postOnce[struct{ Invite bus.InviteCreated }](ctx, c, pathOf("/v1/invites"), in)
	return out.Invite, err
}

// Invites returns all invites that the cluster still has a record of, newest first.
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

// TakeOverInvite makes you the admin responsible for a reusable invite. An invite stops working when its admin loses
// access, so call this before that admin leaves. already is true if you were responsible for it before the call.
func (c *Client) TakeOverInvite(ctx context.Context, id string) (info bus.InviteInfo, already bool, err error) {
	out, err := sendIdempotent[struct {
		Invite  bus.InviteInfo
		Already bool
	}](ctx, c, http.MethodPost, pathOf("/v1/invites/"+url.PathEscape(id)+"/take-over"), nil)
	return out.Invite, out.Already, err
}

// RenewInvite replaces a reusable invite's token and expiry, even if the invite is no longer valid, and makes you the
// admin responsible for it. The old token stops working. Hosts that have already enrolled can use the new token when
// they are rebuilt.
//
// The request is not retried. If the response is lost, call it again.
func (c *Client) RenewInvite(ctx context.Context, id string, r bus.InviteRenewal) (bus.InviteCreated, error) {
	in := apibody.RenewInvite{ExpiresIn: apibody.Seconds(r.TTL), MaxUses: r.MaxUses}
	out, err := postOnce[struct{ Invite bus.InviteCreated }](ctx, c, pathOf("/v1/invites/"+url.PathEscape(id)+"/renew"), in)
	return out.Invite, err
}

// RevokeInviteUsers withdraws a reusable invite, then revokes and disconnects every user who enrolled with it, except
// those who have since become admins. If Verified is false in the result, call it again.
func (c *Client) RevokeInviteUsers(ctx context.Context, id string) (bus.Change, error) {
	return sendIdempotent[bus.Change](ctx, c, http.MethodPost, pathOf("/v1/invites/"+url.PathEscape(id)+"/revoke-users"), nil)
}

// EnrollHost is like Enroll, but is meant for hosts that start unattended. It keeps retrying through node failures, and
// while it waits to reclaim a username from a previous host. It returns when the registration is confirmed or
// permanently rejected, or when ctx is done.
func (c *Client) EnrollHost(ctx context.Context, token string, handle bus.Handle) (bus.Change, error) {
	for round := 0; ; round++ {
		change, err := c.Enroll(ctx, token, handle)
		isConfirmed := err == nil && change.Verified
		isRejected := err != nil && bus.CodeOf(err) != bus.Unavailable
		if isConfirmed || isRejected || !pace.Sleep(ctx, apiconn.MaxRetryAfter+backoffAfter(round)) {
			return change, err
		}
	}
}

// maxBusyRounds limits how many times Enroll retries while the nodes are busy, in case its context has no deadline.
const maxBusyRounds = 60

// Enroll redeems an invite token to register your key as a new user. handle is the username, and may be empty if the
// invite specifies one or is reusable.
//
// Enrolling the same key again is safe, so the request is retried if its response is lost. It is also retried while the
// nodes are busy, for example when many hosts enroll from one IP address.
func (c *Client) Enroll(ctx context.Context, token string, handle bus.Handle) (bus.Change, error) {
	token = strings.TrimSpace(token) // the token may come from a file, with a final line feed
	in := apibody.Enroll{Token: apibody.InviteToken(token), Handle: string(handle)}
	body, _ := json.Marshal(in) // two strings cannot fail to marshal
	r := apiconn.Request{Method: http.MethodPost, Path: "/v1/enroll", Body: body, Idempotent: true, WantsJSON: true}

	for round := 0; ; round++ {
		resp, err := c.send(ctx, r)
		if err != nil {
			return bus.Change{}, err
		}

		isBusy := resp.Status == http.StatusTooManyRequests && resp.RetryAfter() <= apiconn.MaxRetryAfter
		if !isBusy || round == maxBusyRounds || !pace.Sleep(ctx, resp.RetryAfter()+backoffAfter(round)) {
			return apiconn.Decode[bus.Change](resp, r.Method+" "+r.Path)
		}
	}
}
