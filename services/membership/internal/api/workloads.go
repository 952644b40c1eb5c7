package api

import (
	"context"
	"net/http"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/workload"
	"unibus.internal/services/membership/internal/api/route"
	"unibus.internal/services/membership/internal/api/schema"
)

type issuerPath struct {
	Issuer bus.IssuerName `path:"issuer" json:"-"`
}

type setIssuerRequest struct {
	issuerPath
	apibody.SetIssuer
}

func (a *api) setIssuer(ctx context.Context, c *caller, in *setIssuerRequest) (bus.Change, error) {
	return c.admin.SetIssuer(ctx, in.Issuer, bus.IssuerSettings{URL: in.URL, CA: in.CA, Keys: in.Keys}, in.Replace)
}

func (a *api) fetchIssuerKeys(ctx context.Context, c *caller, in *issuerPath) (bus.Change, error) {
	if a.issuerKeys == nil {
		return bus.Change{}, bus.E(bus.Unavailable, "this node doesn't fetch the keys of issuers")
	}
	return a.issuerKeys.FetchNow(ctx, c.admin, in.Issuer)
}

func (a *api) removeIssuer(ctx context.Context, c *caller, in *issuerPath) (bus.Change, error) {
	return c.admin.RemoveIssuer(ctx, in.Issuer)
}

type issuersAnswer struct {
	Issuers []bus.IssuerInfo `json:"issuers"`
}

type issuersQuery struct{}

func (*issuersQuery) target(c *caller) target { return c.anyOwnerTarget() }

// listIssuers returns the trusted issuers of workload tokens, with the status of fetching their signing keys. An account's
// owners get only what they need to write a workload login.
func (a *api) listIssuers(ctx context.Context, c *caller, _ *issuersQuery) (issuersAnswer, error) {
	all, err := c.admin.Issuers(ctx)
	if c.isAdminOrAuditor() {
		a.issuerKeys.FillStatus(all)
		return issuersAnswer{all}, err
	}

	for i, issuer := range all {
		all[i] = bus.IssuerInfo{V: issuer.V, Name: issuer.Name, URL: issuer.URL}
	}
	return issuersAnswer{all}, err
}

type workloadPath struct {
	userPath
	Name schema.WorkloadName `path:"name" json:"-"`
}

type setWorkloadRequest struct {
	workloadPath
	apibody.SetWorkload
}

func (r *setWorkloadRequest) target(c *caller) target {
	return c.userInAccountTarget(r.User, r.Account)
}

func (r *setWorkloadRequest) resolve(c *caller) error { return r.resolveTeammate(c, r.Account) }

func (a *api) setWorkloadLogin(ctx context.Context, c *caller, in *setWorkloadRequest) (bus.Change, error) {
	return c.admin.SetWorkloadLogin(ctx, string(in.User), string(in.Name), in.WorkloadRule, in.Replace)
}

type revokeWorkloadRequest struct{ workloadPath }

// target is the account of the workload login, if the caller owns that. Owners can't tell another account's login from a
// missing one.
func (r *revokeWorkloadRequest) target(c *caller) target {
	u, _, _ := c.state.Find(string(r.User))
	for _, login := range u.WorkloadLogins() {
		if login.Name == string(r.Name) && c.standingIn(login.Account) == owner {
			return c.userInAccountTarget(r.User, login.Account)
		}
	}

	t := r.userPath.target(c)
	if owned := c.accountsWith(owner); len(owned) > 0 {
		t.notFound = bus.E(bus.NotFound, "%s has no workload login %s in an account that you own", r.User, r.Name).
			WithHint("unibusctl workload list --account %s", owned[0])
	}
	return t
}

func (r *revokeWorkloadRequest) resolve(c *caller) error {
	return r.resolveTeammate(c, c.target.account)
}

func (a *api) revokeWorkloadLogin(ctx context.Context, c *caller, in *revokeWorkloadRequest) (bus.Change, error) {
	return c.admin.RevokeWorkloadLogin(ctx, string(in.User), string(in.Name))
}

type testWorkloadRequest struct {
	apibody.TestWorkloadToken
	Account bus.AppAccount `query:"app_account" json:"-" doc:"Ignore the workload logins of other application accounts."`
}

func (r *testWorkloadRequest) target(c *caller) target { return c.accountTarget(r.Account) }

func (a *api) testWorkloadToken(_ context.Context, c *caller, in *testWorkloadRequest) (bus.WorkloadTest, error) {
	if in.Account != "" {
		return workload.ExplainInAccount(c.state, in.Account, in.Token), nil
	}
	return workload.Explain(c.state, in.Token), nil
}

// workloadOperations returns the routes for workload logins, with which pods and CI jobs log in as a machine user, and
// for the issuers of their tokens.
func workloadOperations() []operation {
	issuer := bus.Issuer{
		V: bus.IssuerVersion, Name: "prod", URL: "https://kubernetes.example.org", Cluster: "5e884898da280471",
		ChangedAt: exampleTime, ChangedBy: record.DirectActor,
	}
	rule := bus.WorkloadRule{Issuer: issuer.Name, Account: "shop", Claims: []bus.Claim{{Name: "sub", Value: "system:serviceaccount:shop:billing"}}}
	login := bus.WorkloadInfo{
		NKey: exampleAlice.NKey(), Handle: "billing",
		ID: "9f86d081884c7d65", Name: "k8s", WorkloadRule: rule, Audience: issuer.Audience("billing", "k8s"),
		NotBefore: exampleTime, CreatedAt: exampleTime, CreatedBy: record.DirectActor,
	}

	forbidden := []int{http.StatusForbidden}
	return []operation{
		readOperation(route.Spec{
			ID: "listIssuers", Method: http.MethodGet, Path: "/v1/issuers", Tag: "users", Summary: "List the trusted token issuers",
			Detail: "Requires the admin or auditor role. An issuer is a platform, such as Kubernetes or GitHub Actions, " +
				"whose tokens its pods or CI jobs can use to log in to NATS. The owners of an application account may call it " +
				"too, but get only each issuer's name and URL.",
			Response: issuersAnswer{[]bus.IssuerInfo{{Issuer: issuer, Logins: 1}}}, Errors: forbidden,
		}, issuerList, (*api).listIssuers),
		writeOperation(route.Spec{
			ID: "setIssuer", Method: http.MethodPut, Path: "/v1/issuers/{issuer}", Tag: "users", Summary: "Add or update a token issuer",
			Detail: "Requires an admin whose access has no expiry date. An issuer is a platform, such as Kubernetes, whose " +
				"tokens pods or CI jobs can log in with. You can't change its URL while any login rule (workload login) " +
				"refers to it. If you leave a key out of `keys`, the connections that logged in with it are closed.",
			Body: map[string]any{"url": issuer.URL},
		}, http.StatusOK, audit.IssuerSet, (*api).setIssuer),
		writeOperation(route.Spec{
			ID: "fetchIssuerKeys", Method: http.MethodPost, Path: "/v1/issuers/{issuer}/fetch", Tag: "users",
			Summary: "Fetch a token issuer's signing keys now",
			Detail: "Requires the admin role. Use it after an issuer, such as Kubernetes, has withdrawn a signing key. The " +
				"node downloads the current keys, every node stops accepting any others, and the connections that logged in " +
				"with those are closed. If the download fails, you get status 409 and the previous keys stay in use.",
		}, http.StatusOK, audit.IssuerSet, (*api).fetchIssuerKeys),
		writeOperation(route.Spec{
			ID: "removeIssuer", Method: http.MethodDelete, Path: "/v1/issuers/{issuer}", Tag: "users", Summary: "Remove a token issuer",
			Detail: "Requires the admin role. An issuer is a trusted platform, such as Kubernetes. You must first revoke " +
				"all its workload logins, which are the rules that let pods or CI jobs log in with its tokens.",
		}, http.StatusOK, audit.IssuerRemove, (*api).removeIssuer),
		readOperation(route.Spec{
			ID: "listWorkloadLogins", Method: http.MethodGet, Path: "/v1/workloads", Tag: "users", Summary: "List workload logins",
			Detail: "A workload login is a rule that lets pods or CI jobs log in as a given user with a token from their " +
				"platform. Admins and auditors see every user's rules, and other users see their own. Rules that no longer " +
				"work, such as revoked ones, are included. " + wholeAccountNote + pagingNote,
			Response: workloadsAnswer{[]bus.WorkloadInfo{login}, ""}, Errors: []int{http.StatusForbidden, http.StatusNotFound},
		}, loginList, (*api).listWorkloadLogins),
		writeOperation(route.Spec{
			ID: "setWorkloadLogin", Method: http.MethodPut, Path: "/v1/users/{user}/workloads/{name}", Tag: "users",
			Summary: "Create or update a workload login",
			Detail: "Available to admins, and to an account's owners for its services. " +
				"A workload login is a rule that lets pods or CI jobs connect as a machine " +
				"user (service account) with a token from their platform. It lists the claims that the token must have. To " +
				"identify the workload, these must include `sub`, or the platform's ID for the project: `repository_id`, " +
				"`project_id`, `oidc.circleci.com/project-id` or `pipeline_id`. If you change the rule, connections that " +
				"logged in under the old rule are closed.",
			Body: map[string]any{"issuer": rule.Issuer, "app_account": rule.Account, "claims": rule.Claims},
		}, http.StatusOK, audit.WorkloadSet, (*api).setWorkloadLogin),
		writeOperation(route.Spec{
			ID: "revokeWorkloadLogin", Method: http.MethodDelete, Path: "/v1/users/{user}/workloads/{name}", Tag: "users",
			Summary: "Revoke a workload login",
			Detail: ownerNote + "A workload login is a rule that lets pods or CI jobs log in with a token " +
				"from their platform. Connections that logged in under this rule are closed. " + auditNote,
		}, http.StatusOK, audit.WorkloadRevoke, (*api).revokeWorkloadLogin),
		readOperation(route.Spec{
			ID: "testWorkloadToken", Method: http.MethodPost, Path: "/v1/workloads/test", Tag: "users",
			Summary: "Test whether a platform's token would be accepted",
			Detail: "Available to admins, and with `app_account` to that account's owners. " +
				"Use it to find out why a pod or CI job can't log in with the token from its " +
				"platform, such as Kubernetes. Reports which checks the token passes, and the first one that it fails. No " +
				"connection is made, and the token is neither stored nor logged.",
			Body: map[string]any{"token": "eyJ..."}, Errors: forbidden,
			Response: bus.WorkloadTest{
				Passed: []string{"form"}, Failed: "audience", Reason: workload.NoLogin, Detail: "the token has 2 audiences, and must have one",
			},
		}, workloadTest, (*api).testWorkloadToken),
		machineCheckOperation(),
	}
}
