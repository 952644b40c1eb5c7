package api

import (
	"context"
	"net/http"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
)

type hooksAnswer struct {
	Hooks []bus.HookInfo `json:"hooks"`
}

type listHooksQuery struct {
	Room   bus.RoomID `query:"room"`
	SeenBy userName   `query:"seen_by" doc:"only hooks of which this user has seen a valid secret; admins only"`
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
	Name             bus.HookName `json:"name"`
	Topic            string       `json:"topic,omitempty" doc:"topic of the messages; if absent, the name of the hook"`
	Template         string       `json:"template,omitempty" maxLength:"8192" doc:"Go text/template that turns a JSON document into a text"`
	ExpiresInSeconds int          `json:"expires_in_seconds,omitempty" minimum:"1" maximum:"316224000" doc:"if absent, the hook does not expire"`
	Signed           bool         `json:"signed,omitempty" doc:"programs can also sign their messages, as GitHub and Gitea do"`
	Reads            bool         `json:"reads,omitempty" doc:"programs read the room and send nothing; only an owner who is a member may create and renew such a hook"`
	ExpectSeconds    int          `json:"expect_seconds,omitempty" minimum:"10" maximum:"31622400" doc:"a longer silence raises an alert"`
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
		Name: in.Name, Topic: in.Topic, Template: in.Template, TTL: time.Duration(in.ExpiresInSeconds) * time.Second,
		Signed: in.Signed, Reads: in.Reads, Expect: time.Duration(in.ExpectSeconds) * time.Second,
	})
}

type hookPath struct {
	roomPath
	Hook bus.HookName `path:"hook" json:"-"`
}

type renewHookRequest struct {
	hookPath
	ExpiresInSeconds *int `json:"expires_in_seconds,omitempty" minimum:"0" maximum:"316224000" doc:"0: no expiry; if absent, the same time as for the previous secret"`
}

// renewHook gives a webhook a new secret, and returns it.
func (a *api) renewHook(ctx context.Context, c *caller, in *renewHookRequest) (bus.HookCreated, error) {
	var ttl *time.Duration // nil keeps the lifetime of the previous secret
	if s := in.ExpiresInSeconds; s != nil {
		ttl = new(time.Duration(*s) * time.Second)
	}
	return c.admin.RenewHook(ctx, in.Room, in.Hook, ttl)
}

// hookOperations returns the routes that manage hooks. The messages of hooks arrive on another route: see
// webhookHandler.
func hookOperations() []operation {
	return []operation{
		readOperation(operationSpec{
			id: "listHooks", method: http.MethodGet, path: "/v1/hooks", tag: "hooks", summary: "List hooks",
			detail:   "The hooks of the caller's rooms; for admins and auditors, of all rooms. The response contains no secrets. " + notFoundNote,
			response: hooksAnswer{[]bus.HookInfo{exampleHook}}, errors: []int{http.StatusForbidden, http.StatusNotFound},
		}, meShow, (*api).listHooks), // meShow needs no special role; listHooks checks each room itself
		writeOperation(operationSpec{
			id: "createHook", method: http.MethodPost, path: "/v1/rooms/{room}/hooks", tag: "hooks", summary: "Create a hook",
			detail: "Owners of the room and admins. The room must be durable and not encrypted. Only this response contains the secret. POST /hooks with Authorization: Bearer SECRET stores its body as a message. GET /read does the opposite for a hook that reads: docs/rooms/webhooks.md. " + notFoundNote,
			body:   createHookRequest{Name: "alertmanager", ExpiresInSeconds: 31536000}, response: exampleHookCreated,
		}, http.StatusCreated, admin.HookCreate, (*api).createHook),
		writeOperation(operationSpec{
			id: "renewHook", method: http.MethodPost, path: "/v1/rooms/{room}/hooks/{hook}/renew", tag: "hooks",
			summary: "Give a hook a new secret",
			detail:  "Owners of the room and admins. The old secret stays valid for one hour. " + notFoundNote,
			body:    map[string]any{"expires_in_seconds": 31536000}, response: exampleHookCreated,
		}, http.StatusOK, admin.HookRenew, (*api).renewHook),
		writeOperation(operationSpec{
			id: "revokeHook", method: http.MethodDelete, path: "/v1/rooms/{room}/hooks/{hook}", tag: "hooks",
			summary: "Revoke a hook",
			detail:  "Owners of the room and admins. The name can be used again. Works even if the audit log cannot be written. " + notFoundNote,
		}, http.StatusOK, admin.HookRevoke, func(_ *api, ctx context.Context, c *caller, in *hookPath) (bus.Change, error) {
			return c.admin.RevokeHook(ctx, in.Room, in.Hook)
		}),
	}
}
