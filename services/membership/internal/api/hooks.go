package api

import (
	"context"
	"net/http"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/internal/control/audit"
	"unibus.internal/services/membership/internal/api/route"
)

type hooksAnswer struct {
	Hooks []bus.HookInfo `json:"hooks"`
}

type listHooksQuery struct {
	Room   bus.RoomID       `query:"room" doc:"Only include this room."`
	SeenBy apibody.UserName `query:"seen_by" doc:"Only list webhooks for which this user was shown a secret that is still valid. Requires the admin or auditor role."`
}

// listHooks returns the webhooks that match the query, from the rooms in which the caller may list them. Only admins
// and auditors may filter by the user who has seen a hook's secret.
func (a *api) listHooks(ctx context.Context, c *caller, in *listHooksQuery) (hooksAnswer, error) {
	if in.Room != "" {
		if err := a.authorize(c, hookList, c.roomTarget(in.Room, bus.UserKey{})); err != nil {
			return hooksAnswer{}, err
		}
	}
	if in.SeenBy != "" {
		if err := a.authorize(c, userList, target{}); err != nil {
			return hooksAnswer{}, err
		}
	}

	all, err := c.admin.Hooks(ctx, bus.HookQuery{Room: in.Room, SeenBy: string(in.SeenBy)})

	// Drop the hooks of rooms in which the caller may not list them. The copy makes an empty result [] rather than null
	// in JSON.
	return hooksAnswer{slices.DeleteFunc(append([]bus.HookInfo{}, all...), func(h bus.HookInfo) bool {
		return checkPermission(c.principal(), hookList, c.roomTarget(h.Room, bus.UserKey{})) != nil
	})}, err
}

type createHookRequest struct {
	roomPath
	apibody.CreateHook
}

// createHook creates a webhook and returns its secret. Like renewHook, it responds with the same HTTP status whether or
// not all services have confirmed the change, because the client must read the secret in either case. The response body
// says whether the change was confirmed.
func (a *api) createHook(ctx context.Context, c *caller, in *createHookRequest) (bus.HookCreated, error) {
	release, err := a.quotas.checkHookQuota(ctx, c)
	if err != nil {
		return bus.HookCreated{}, err
	}
	defer release()

	return c.admin.CreateHook(ctx, in.Room, bus.NewHook{
		Name: in.Name, Topic: in.Topic, Template: in.Template, TTL: time.Duration(in.ExpiresIn),
		Signed: in.Signed, Reads: in.Reads, Expect: time.Duration(in.Expect),
	})
}

type hookPath struct {
	roomPath
	Hook bus.HookName `path:"hook" json:"-"`
}

type renewHookRequest struct {
	hookPath
	apibody.RenewHook
}

// renewHook gives a webhook a new secret, and returns it.
func (a *api) renewHook(ctx context.Context, c *caller, in *renewHookRequest) (bus.HookCreated, error) {
	ttl := (*time.Duration)(in.ExpiresIn) // nil keeps the lifetime of the previous secret
	return c.admin.RenewHook(ctx, in.Room, in.Hook, ttl)
}

// hookOperations returns the routes that manage hooks. The messages of hooks arrive on another route: see
// webhook.Handler.
func hookOperations() []operation {
	return []operation{
		readOperation(route.Spec{
			ID: "listHooks", Method: http.MethodGet, Path: "/v1/hooks", Tag: "hooks", Summary: "List webhooks and read tokens",
			Detail: "A webhook publishes to one room over HTTP, and a read token reads one. Admins and auditors see those " +
				"of all rooms, and other users see those of their own rooms. Their secrets aren't included. " + roomFilterNote,
			Response: hooksAnswer{[]bus.HookInfo{exampleHook}}, Errors: []int{http.StatusForbidden, http.StatusNotFound},
		}, meShow, (*api).listHooks), // meShow needs no special role; listHooks checks each room itself
		writeOperation(route.Spec{
			ID: "createHook", Method: http.MethodPost, Path: "/v1/rooms/{room}/hooks", Tag: "hooks", Summary: "Create a webhook or read token",
			Detail: "Available to the room's owners and to admins. The room must store messages, and must not be encrypted. " +
				"Save the secret in the response, because you can't retrieve it later. Use it as a bearer token to publish " +
				"with `POST /hooks` or, for a read token, to read the room with `GET /read`. " + notFoundNote,
			Body: createHookRequest{Name: "alertmanager", ExpiresIn: apibody.Seconds(365 * day)}, Response: exampleHookCreated,
		}, http.StatusCreated, audit.HookCreate, (*api).createHook),
		writeOperation(route.Spec{
			ID: "renewHook", Method: http.MethodPost, Path: "/v1/rooms/{room}/hooks/{hook}/renew", Tag: "hooks",
			Summary: "Replace the secret of a webhook or read token",
			Detail: "Available to the room's owners and to admins. The secret is the bearer token for publishing to or " +
				"reading the room over HTTP. The old one keeps working for one hour, so that you have time to update its " +
				"clients. " + notFoundNote,
			Body: map[string]any{"expires_in_seconds": 31536000}, Response: exampleHookCreated,
		}, http.StatusOK, audit.HookRenew, (*api).renewHook),
		writeOperation(route.Spec{
			ID: "revokeHook", Method: http.MethodDelete, Path: "/v1/rooms/{room}/hooks/{hook}", Tag: "hooks",
			Summary: "Revoke a webhook or read token",
			Detail: "Available to the room's owners and to admins. Its secret can no longer be used to publish to or read " +
				"the room over HTTP, and its name can be reused. " + auditNote + " " + notFoundNote,
		}, http.StatusOK, audit.HookRevoke, func(_ *api, ctx context.Context, c *caller, in *hookPath) (bus.Change, error) {
			return c.admin.RevokeHook(ctx, in.Room, in.Hook)
		}),
	}
}
