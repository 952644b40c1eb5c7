package client

import (
	"cmp"
	"context"
	"net/http"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
)

// Issuers returns the registered token issuers, sorted by name. An issuer is a platform, such as Kubernetes or GitHub
// Actions, whose tokens workloads can use to log in. Admins and auditors may call it. An account's owners get only the
// names and URLs.
func (c *Client) Issuers(ctx context.Context) ([]bus.IssuerInfo, error) {
	out, err := getJSON[struct{ Issuers []bus.IssuerInfo }](ctx, c, pathOf("/v1/issuers"))
	return out.Issuers, err
}

// SetIssuer registers a platform whose tokens workloads can use to log in. To change an existing issuer's settings, set
// replace. If s doesn't include the issuer's public keys, the nodes fetch them shortly afterwards.
//
// Only admins may call it. The request is retried if its response is lost.
func (c *Client) SetIssuer(ctx context.Context, name bus.IssuerName, s bus.IssuerSettings, replace bool) (bus.Change, error) {
	// Validate first, so that a private key passed by mistake never leaves this host.
	if err := s.Validate(); err != nil {
		return bus.Change{}, err
	}
	in := apibody.SetIssuer{URL: s.URL, CA: s.CA, Keys: s.Keys, Replace: replace}
	return sendIdempotent[bus.Change](ctx, c, http.MethodPut, issuerPath(name), in)
}

// FetchIssuerKeys makes a node download an issuer's signing keys now. Once the change is confirmed, no node accepts a key
// that the issuer has withdrawn, and the connections that logged in with one are closed. If the download fails, the
// error has the code bus.Conflict.
//
// Only admins may call it. The request is retried if its response is lost.
func (c *Client) FetchIssuerKeys(ctx context.Context, name bus.IssuerName) (bus.Change, error) {
	issuer := issuerPath(name)
	return sendIdempotent[bus.Change](ctx, c, http.MethodPost, apiPath{issuer.path + "/fetch", issuer.err}, nil)
}

// RemoveIssuer removes a token issuer. It fails if an active workload login still uses the issuer. Only admins may call
// it. The request is retried if its response is lost.
func (c *Client) RemoveIssuer(ctx context.Context, name bus.IssuerName) (bus.Change, error) {
	return sendIdempotent[bus.Change](ctx, c, http.MethodDelete, issuerPath(name), nil)
}

func issuerPath(name bus.IssuerName) apiPath {
	name, err := bus.ParseIssuerName(string(name))
	return apiPath{"/v1/issuers/" + string(name), err}
}

// WorkloadLogins returns a machine user's workload logins (see [Client.SetWorkloadLogin]), including inactive ones.
// Admins can leave user empty to list them for all machine users.
func (c *Client) WorkloadLogins(ctx context.Context, user string) ([]bus.WorkloadInfo, error) {
	return c.FindWorkloadLogins(ctx, bus.WorkloadQuery{User: user})
}

// SetWorkloadLogin creates a workload login: a rule that lets an application log in as a machine user with a token from
// its platform, such as Kubernetes. The result's Workload field contains the audience that the token must have.
//
// To change an existing login's rule, set replace. This closes the login's connections.
//
// Admins may call it, and an account's owners for its services. The request is retried if its response is lost.
func (c *Client) SetWorkloadLogin(ctx context.Context, user, name string, r bus.WorkloadRule, replace bool) (bus.Change, error) {
	if err := r.Validate(); err != nil {
		return bus.Change{}, err
	}
	in := apibody.SetWorkload{WorkloadRule: r, Replace: replace}
	return sendIdempotent[bus.Change](ctx, c, http.MethodPut, workloadPath(user, name), in)
}

// RevokeWorkloadLogin revokes a workload login and closes its connections. Tokens issued before the revocation never
// work again, even if you create a new login with the same name. Admins and the owners of its account may call it. The
// request is retried if its response is lost.
func (c *Client) RevokeWorkloadLogin(ctx context.Context, user, name string) (bus.Change, error) {
	return sendIdempotent[bus.Change](ctx, c, http.MethodDelete, workloadPath(user, name), nil)
}

func workloadPath(user, name string) apiPath {
	machine := userPath(user)
	name, err := bus.ParseWorkloadName(name)
	return apiPath{machine.path + "/workloads/" + name, cmp.Or(machine.err, err)}
}

// TestWorkloadToken checks whether a token from a platform such as Kubernetes would be accepted, without logging in. If
// not, the result says which check failed. Only admins may call it.
func (c *Client) TestWorkloadToken(ctx context.Context, token string) (bus.WorkloadTest, error) {
	return sendIdempotent[bus.WorkloadTest](ctx, c, http.MethodPost, pathOf("/v1/workloads/test"), apibody.TestWorkloadToken{Token: token})
}
