package api

import (
	"context"
	"net/http"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/services/membership/internal/api/route"
)

type serviceRequest struct {
	Account bus.AppAccount `path:"account" json:"-"`
	Name    bus.Handle     `path:"name" json:"-"`
	apibody.CreateService
}

func (r *serviceRequest) target(c *caller) target { return c.accountTarget(r.Account) }

func (r *serviceRequest) grant() bus.GrantChange {
	return bus.GrantChange{
		Rights: r.Rights, Expires: r.ExpiresAt != nil, ExpiresAt: r.ExpiresAt, MaxConnections: (*bus.ConnectionLimit)(r.MaxConnections),
	}
}

func (a *api) createService(ctx context.Context, c *caller, in *serviceRequest) (bus.Change, error) {
	return c.admin.CreateService(ctx, in.Account, in.Name, in.grant())
}

func (a *api) previewService(ctx context.Context, c *caller, in *serviceRequest) (bus.AccessPreview, error) {
	return c.admin.PreviewService(ctx, in.Account, in.Name, in.grant())
}

// serviceOperations returns the routes that create an application account's services.
func serviceOperations() []operation {
	full := &bus.AccountRights{Mode: bus.AccountFull}
	return []operation{
		writeOperation(route.Spec{
			ID: "createService", Method: http.MethodPut, Path: "/v1/app-accounts/{account}/services/{name}", Tag: "users",
			Summary: "Create a service in an application account",
			Detail: ownerNote + "A service is a machine user that is confined to the account, and managed by its owners. Its " +
				"name must start with the account's name and a hyphen. It has no usable key, so give it a login token or a " +
				"workload login. If the service exists, nothing changes, even if its permissions differ from the request's.",
			Body: map[string]any{"rights": full},
		}, http.StatusCreated, serviceCreate, (*api).createService),
		queryOperation(route.Spec{
			ID: "previewService", Method: http.MethodPost, Path: "/v1/app-accounts/{account}/services/{name}/preview", Tag: "users",
			Summary: "Preview creating a service",
			Detail: ownerNote + "This is a dry run of `PUT /v1/app-accounts/{account}/services/{name}`, with the same body and " +
				"errors. It returns a timeline of the service's access to the account.",
			Body: map[string]any{"rights": full},
			Response: bus.AccessPreview{
				Handle: "shop-mailer", Account: "shop", Before: []bus.AccessPeriod{}, After: []bus.AccessPeriod{{Rights: full}},
			},
			Errors: previewErrors(),
		}, grantPreview, (*api).previewService),
	}
}
