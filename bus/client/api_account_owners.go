package client

import (
	"cmp"
	"context"
	"net/http"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
)

// The requests in this file are confined to one application account, so its owners may send them as well as admins. A
// node of an earlier release rejects them with a bus.Invalid error, or with the reason bus.ReasonNoRoute.

// CreateService creates a machine user that is confined to an application account, and has no usable key. Give it a login
// token or a workload login. name must start with the account's name and a hyphen, and grant may set only permissions, an
// expiry and a connection limit.
//
// If the service exists, nothing changes and the result's Already is true. The request is retried if its response is lost.
func (c *Client) CreateService(ctx context.Context, account bus.AppAccount, name bus.Handle, grant bus.GrantChange) (bus.Change, error) {
	return sendService[bus.Change](ctx, c, http.MethodPut, servicePath(account, name), grant)
}

// PreviewService returns the access that CreateService would give, or the error with which it would be rejected. It
// changes nothing.
func (c *Client) PreviewService(ctx context.Context, account bus.AppAccount, name bus.Handle, grant bus.GrantChange) (bus.AccessPreview, error) {
	return sendService[bus.AccessPreview](ctx, c, http.MethodPost, servicePath(account, name).join("/preview"), grant)
}

// sendService sends the request that creates or previews a service. It ignores the fields of grant that are meaningless
// for a new user whose only account is delegated and the default.
func sendService[T any](ctx context.Context, c *Client, method string, path apiPath, grant bus.GrantChange) (T, error) {
	in := apibody.CreateService{Rights: grant.Rights, ExpiresAt: grant.ExpiresAt, MaxConnections: (*int)(grant.MaxConnections)}
	return sendIdempotent[T](ctx, c, method, path, in)
}

func servicePath(account bus.AppAccount, name bus.Handle) apiPath {
	_, accountErr := bus.ParseAppAccount(string(account))
	_, nameErr := bus.ParseHandle(string(name))
	return apiPath{"/v1/app-accounts/" + string(account) + "/services/" + string(name), cmp.Or(accountErr, nameErr)}
}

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
