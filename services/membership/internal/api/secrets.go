package api

import (
	"context"
	"net/http"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
	"unibus.internal/services/membership/internal/api/route"
)

type rotateTokenRequest struct {
	tokenPath
	apibody.RotateLoginToken
}

func (r *rotateTokenRequest) rotation() bus.TokenRotation {
	return bus.TokenRotation{
		TTL: time.Duration(r.ExpiresIn), Overlap: (*time.Duration)(r.Overlap), Permanent: r.Permanent, Secret: r.Secret,
	}
}

func (r *rotateTokenRequest) check(*caller) error { return r.rotation().Validate(string(r.ID)) }

// rotateToken creates the successor of a login token. Another user's token is reported as not found, unless the caller
// may see it.
func (a *api) rotateToken(ctx context.Context, c *caller, in *rotateTokenRequest) (bus.RotatedToken, error) {
	if holder, _ := c.state.TokenHolder(string(in.ID)); holder.Key != in.target(c).user {
		return bus.RotatedToken{}, change.TokenNotFoundError(string(in.ID))
	}
	return c.admin.RotateLoginToken(ctx, string(in.ID), in.rotation())
}

type departedQuery struct {
	User apibody.UserName `query:"user" doc:"Only list this user, even if they know no working credential. The list is empty if the user has access."`
}

type departedAnswer struct {
	Departed []bus.DepartedUser `json:"departed"`
}

func (a *api) listDepartedUsers(ctx context.Context, c *caller, in *departedQuery) (departedAnswer, error) {
	departed, err := c.admin.DepartedUsers(ctx, string(in.User))
	for i, d := range departed {
		departed[i].User = c.visibleUser(d.User)
	}
	return departedAnswer{departed}, err
}

// secretOperations returns the routes that rotate tokens, and that list, end or keep the secrets of users who have left.
func secretOperations() []operation {
	old := bus.LoginTokenInfo{
		ID: "9f86d081884c7d65", Name: "minio", NKey: exampleAlice.NKey(), Handle: "alice", Account: "shop",
		CreatedAt: exampleTime, CreatedBy: record.DirectActor, ExpiresAt: new(exampleTime.Add(bus.DefaultTokenOverlap)),
	}
	successor := old
	successor.ID = "a228760b2c26b46b"
	successor.ExpiresAt = nil
	old.Successor = successor.ID
	known := bus.Credentials{Hooks: []bus.HookInfo{exampleHook}}

	return []operation{
		writeOperation(route.Spec{
			ID: "rotateLoginToken", Method: http.MethodPost, Path: "/v1/tokens/{id}/rotate", Tag: "users", Summary: "Rotate a login token",
			Detail: "Creates a token with the same user, account, name and lifetime, and sets the time at which the old token " +
				"expires and its connections are closed. Users can rotate their own tokens, admins those of machine users, and " +
				"an account's owners those of its services. Save the secret in the response, because you can't retrieve it later. While a token has a working successor, another " +
				"request gets status 409, unless it has the same `secret`.",
			Body: map[string]any{"overlap_seconds": 3600},
			Response: bus.RotatedToken{
				Token: bus.LoginTokenCreated{LoginTokenInfo: successor, Token: "ubt_" + successor.ID + "_..."}, Old: old, Change: exampleChange,
			},
		}, http.StatusOK, audit.TokenRotate, (*api).rotateToken),
		readOperation(route.Spec{
			ID: "listDepartedUsers", Method: http.MethodGet, Path: "/v1/departed-users", Tag: "users",
			Summary: "List the working secrets known to people who have left",
			Detail: "Requires the admin or auditor role. Lists the revoked, suspended and expired users who created or saw a " +
				"credential that still works. The secrets themselves aren't included.",
			Response: departedAnswer{[]bus.DepartedUser{{User: exampleUser, Left: known, Undecided: known}}},
			Errors:   []int{http.StatusForbidden, http.StatusNotFound},
		}, userList, (*api).listDepartedUsers),
		writeOperation(route.Spec{
			ID: "keepSecrets", Method: http.MethodPost, Path: "/v1/users/{user}/keep-secrets", Tag: "users",
			Summary: "Keep the secrets known to someone who has left",
			Detail: "Requires the admin role. Records that the secrets which a revoked, suspended or expired user knows now stay in " +
				"use, so that the cluster stops reporting them. The user can still use these secrets.",
		}, http.StatusOK, audit.UserKeepSecrets, func(_ *api, ctx context.Context, c *caller, in *userPath) (bus.Change, error) {
			return c.admin.KeepSecrets(ctx, string(in.User))
		}),
		writeOperation(route.Spec{
			ID: "endOldHookSecrets", Method: http.MethodDelete, Path: "/v1/rooms/{room}/hooks/{hook}/old-secrets", Tag: "hooks",
			Summary: "End the old secrets of a renewed webhook or read token",
			Detail: "Available to the room's owners and to admins. The secrets that a renewal has replaced stop working now, " +
				"instead of after an hour. The newest secret keeps working. " + auditNote + " " + notFoundNote,
		}, http.StatusOK, audit.HookEndOldSecret, func(_ *api, ctx context.Context, c *caller, in *hookPath) (bus.Change, error) {
			return c.admin.EndOldHookSecrets(ctx, in.Room, in.Hook)
		}),
	}
}
