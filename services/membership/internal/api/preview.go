package api

import (
	"context"
	"net/http"

	"unibus.internal/bus"
	"unibus.internal/services/membership/internal/api/route"
)

func (a *api) previewGrant(ctx context.Context, c *caller, in *grantRequest) (bus.AccessPreview, error) {
	if err := c.checkGrantNotDropped(in); err != nil {
		return bus.AccessPreview{}, err
	}
	return c.admin.PreviewGrant(ctx, in.Account, string(in.User), in.change())
}

func (a *api) previewMember(ctx context.Context, c *caller, in *setMemberRequest) (bus.AccessPreview, error) {
	return c.admin.PreviewMember(ctx, in.Room, string(in.User), in.grant())
}

// previewErrors are the statuses with which a previewed request can be rejected.
func previewErrors() []int {
	return []int{http.StatusForbidden, http.StatusNotFound, http.StatusConflict}
}

func grantPreviewOperation() operation {
	return queryOperation(route.Spec{
		ID: "previewGrant", Method: http.MethodPost, Path: "/v1/users/{user}/grants/{account}/preview", Tag: "users",
		Summary: "Preview giving a user access to an application account",
		Detail: "Requires the admin role. This is a dry run of `PUT /v1/users/{user}/grants/{account}`, with the same " +
			"body and errors. It returns two timelines of the user's access to the account: one without the change, and " +
			"one with it.",
		Body: map[string]any{"rights": bus.AccountRights{Mode: bus.AccountFull}, "max_connections": 2},
		Response: bus.AccessPreview{
			Handle: "alice", Account: "shop", Before: []bus.AccessPeriod{},
			After: []bus.AccessPeriod{{Rights: &bus.AccountRights{Mode: bus.AccountFull}, MaxConnections: 2}},
		},
		Errors: previewErrors(),
	}, grantPreview, (*api).previewGrant)
}

func memberPreviewOperation() operation {
	return queryOperation(route.Spec{
		ID: "previewMember", Method: http.MethodPost, Path: "/v1/rooms/{room}/members/{user}/preview", Tag: "rooms",
		Summary: "Preview adding a member or changing their role",
		Detail: "Available to the room's owners and to admins. This is a dry run of `PUT " +
			"/v1/rooms/{room}/members/{user}`, with the same body and errors. It returns two timelines of the user's " +
			"access to the room: one without the change, and one with it. " + notFoundNote,
		Body: setMemberRequest{Role: bus.Writer},
		Response: bus.AccessPreview{
			Handle: "alice", Room: "ops", Before: []bus.AccessPeriod{{Role: bus.Reader}}, After: []bus.AccessPeriod{{Role: bus.Writer}},
		},
		Errors: previewErrors(), LeaseOnly: true,
	}, memberPreview, (*api).previewMember)
}
