package client

import (
	"context"
	"net/http"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
)

// The requests in this file are confined to one application account, so its owners may send them as well as admins. A
// node of an earlier release rejects them with a bus.Invalid error.

// AccountInvites returns the invites whose users get an application account as their home, newest first.
func (c *Client) AccountInvites(ctx context.Context, account bus.AppAccount) ([]bus.InviteInfo, error) {
	out, err := getJSON[struct{ Invites []bus.InviteInfo }](ctx, c, pathOf("/v1/invites").inAccount(account))
	return out.Invites, err
}

// KickInAccount is like Kick, but closes only the user's connections to one application account.
func (c *Client) KickInAccount(ctx context.Context, account bus.AppAccount, user, server string, cid uint64) (bus.Change, error) {
	return sendIdempotent[bus.Change](ctx, c, http.MethodDelete,
		userPath(user).join("/connections").inAccount(account, "server", server, "cid", cid), nil)
}

// TestWorkloadTokenInAccount is like TestWorkloadToken, but ignores the workload logins of other application accounts.
func (c *Client) TestWorkloadTokenInAccount(ctx context.Context, account bus.AppAccount, token string) (bus.WorkloadTest, error) {
	return sendIdempotent[bus.WorkloadTest](ctx, c, http.MethodPost,
		pathOf("/v1/workloads/test").inAccount(account), apibody.TestWorkloadToken{Token: token})
}

// inAccount is like withQuery, and also adds the parameter app_account. An empty account is an error, because the
// request would then apply to all accounts.
func (a apiPath) inAccount(account bus.AppAccount, pairs ...any) apiPath {
	if _, err := bus.ParseAppAccount(string(account)); err != nil {
		return apiPath{err: err}
	}
	return a.withQuery(append(pairs, "app_account", account)...)
}
