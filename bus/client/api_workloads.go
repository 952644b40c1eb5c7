package client

import (
	"cmp"
	"context"
	"net/http"

	"unibus.internal/bus"
)

// Issuers returns the issuers of workload logins, sorted by name. Admins and auditors may call it.
func (c *Client) Issuers(ctx context.Context) ([]bus.IssuerInfo, error) {
	out, err := getJSON[struct{ Issuers []bus.IssuerInfo }](ctx, c, pathOf("/v1/issuers"))
	return out.Issuers, err
}

// SetIssuer registers an issuer. If the issuer exists with other settings, they are changed only if replace is true. Unless s
// contains the keys, the nodes fetch them a moment later. Only admins may call it. The request is retried if its response is lost.
func (c *Client) SetIssuer(ctx context.Context, name bus.IssuerName, s bus.IssuerSettings, replace bool) (bus.Change, error) {
	if err := s.Validate(); err != nil { // a private key must not leave this machine
		return bus.Change{}, err
	}
	in := nonZeroParams("url", s.URL, "ca", s.CA, "keys", s.Keys, "replace", replace)
	return sendIdempotent[bus.Change](ctx, c, http.MethodPut, issuerPath(name), in)
}

// RemoveIssuer removes an issuer whose workload logins have all ended. Only admins may call it. The request is retried if its
// response is lost.
func (c *Client) RemoveIssuer(ctx context.Context, name bus.IssuerName) (bus.Change, error) {
	return sendIdempotent[bus.Change](ctx, c, http.MethodDelete, issuerPath(name), nil)
}

func issuerPath(name bus.IssuerName) apiPath {
	name, err := bus.ParseIssuerName(string(name))
	return apiPath{"/v1/issuers/" + string(name), err}
}

// WorkloadLogins returns the workload logins of a machine, also those that have ended. If user is empty, an admin gets those of all
// machines.
func (c *Client) WorkloadLogins(ctx context.Context, user string) ([]bus.WorkloadInfo, error) {
	after := ""
	return readAllPages(&after, func() ([]bus.WorkloadInfo, string, error) {
		out, err := getJSON[struct {
			Logins []bus.WorkloadInfo `json:"workload_logins"`
			Next   string
		}](ctx, c, pathOf("/v1/workloads").withQuery("user", user, "after", after))
		return out.Logins, out.Next, err
	})
}

// SetWorkloadLogin gives a machine a workload login. If the login exists with another rule, the rule is changed only if replace is
// true, and the login's connections are closed. The result's Workload has the audience. Only admins may call it. The request is
// retried if its response is lost.
func (c *Client) SetWorkloadLogin(ctx context.Context, user, name string, r bus.WorkloadRule, replace bool) (bus.Change, error) {
	if err := r.Validate(); err != nil {
		return bus.Change{}, err
	}
	in := nonZeroParams("issuer", r.Issuer, "app_account", r.Account, "claims", r.Claims, "max_session_seconds", r.MaxSessionSeconds,
		"replace", replace)
	return sendIdempotent[bus.Change](ctx, c, http.MethodPut, workloadPath(user, name), in)
}

// RevokeWorkloadLogin ends a workload login, and closes its connections. A token that was issued before the revoke never works
// again, even if a new login gets the same name. Only admins may call it. The request is retried if its response is lost.
func (c *Client) RevokeWorkloadLogin(ctx context.Context, user, name string) (bus.Change, error) {
	return sendIdempotent[bus.Change](ctx, c, http.MethodDelete, workloadPath(user, name), nil)
}

func workloadPath(user, name string) apiPath {
	machine := userPath(user)
	name, err := bus.ParseWorkloadName(name)
	return apiPath{machine.path + "/workloads/" + name, cmp.Or(machine.err, err)}
}

// TestWorkloadToken says which check a platform's token fails, if any. It logs nobody in. Only admins may call it.
func (c *Client) TestWorkloadToken(ctx context.Context, token string) (bus.WorkloadTest, error) {
	return sendIdempotent[bus.WorkloadTest](ctx, c, http.MethodPost, pathOf("/v1/workloads/test"), map[string]any{"token": token})
}
