package api

import (
	"context"
	"net/http"
	"time"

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
		Detail: ownerNote + "This is a dry run of `PUT /v1/users/{user}/grants/{account}`, with the same " +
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

const (
	// maxPlanBodySize limits the body of a plan's preview. A client splits a larger plan by user.
	maxPlanBodySize = 4 << 20
	// maxConcurrentPlans limits the previews of plans that one node computes at a time, because each keeps a core busy.
	maxConcurrentPlans = 2
	// planTimeout limits the time for a preview, including its wait for the others.
	planTimeout = 30 * time.Second
)

func planPreviewOperation() operation {
	slots := make(chan struct{}, maxConcurrentPlans)
	preview := queryOperation(route.Spec{
		ID: "previewPlan", Method: http.MethodPost, Path: "/v1/access/preview", Tag: "users",
		Summary: "Preview a list of changes to users, rooms and permissions",
		Detail: "Requires the admin or auditor role. The node makes the changes on a copy of its records, and returns what " +
			"each one does to the users that you name. Nothing is changed. The preview doesn't check whether application " +
			"accounts exist, whether there is enough storage, or whether a username is reserved. The body can be up to 4 MiB. " +
			"Split a larger list by user, and repeat the changes that those users depend on, such as new rooms.",
		Body: bus.PlanRequest{
			Users:   []bus.UserKey{exampleAlice},
			Changes: []bus.PlannedChange{{Action: bus.PlanRemoveMember, User: exampleAlice, Room: "ops"}},
		},
		Response: bus.PlanPreview{
			Changes: []bus.ChangePreview{{Effects: []bus.UserEffect{{
				User: exampleUser, RoleBefore: exampleUser.Role, Consequences: bus.Consequences{Narrows: true},
				Rooms: []bus.MembershipDiff{{Room: "ops", Before: bus.MembershipTerms{Role: bus.Writer}}},
			}}}},
			Users: []bus.UserOutcome{{User: exampleUser}},
		},
		Errors: []int{http.StatusForbidden}, Timeout: planTimeout,
	}, planPreview, func(_ *api, ctx context.Context, c *caller, in *bus.PlanRequest) (bus.PlanPreview, error) {
		select {
		case slots <- struct{}{}:
			defer func() { <-slots }()
		case <-ctx.Done():
			return bus.PlanPreview{}, bus.E(bus.Unavailable, "this node is busy with other previews")
		}
		return c.admin.PreviewPlan(ctx, *in)
	})
	preview.MaxBodySize = maxPlanBodySize
	return preview
}
