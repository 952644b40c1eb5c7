package client

import (
	"context"
	"net/http"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
)

// RotateLoginToken creates a login token with the same user, account, name and lifetime as the token with the given ID,
// and sets the time at which the old token expires and its connections are closed. Save the new secret, because you
// can't retrieve it later. Users can rotate their own tokens, and admins those of machine users.
//
// The request is retried if its response is lost, which never creates a second successor. A later call fails with
// bus.Conflict while the successor works, unless it has the same r.Secret.
func (c *Client) RotateLoginToken(ctx context.Context, id string, r bus.TokenRotation) (bus.RotatedToken, error) {
	if err := r.Validate(id); err != nil {
		return bus.RotatedToken{}, err
	}
	if r.Secret == "" {
		r.Secret = bus.NewSuccessorToken(id)
	}

	in := apibody.RotateLoginToken{
		Secret: r.Secret, ExpiresIn: apibody.Seconds(r.TTL), Permanent: r.Permanent, Overlap: (*apibody.Seconds)(r.Overlap),
	}
	return sendIdempotent[bus.RotatedToken](ctx, c, http.MethodPost, pathOf("/v1/tokens/"+id+"/rotate"), in)
}

// DepartedUsers returns the revoked, suspended and expired users who may know a working credential, sorted by username.
// If user is not empty, it returns only that person, or nobody if that person has access. Only admins and auditors may
// call it.
func (c *Client) DepartedUsers(ctx context.Context, user string) ([]bus.DepartedUser, error) {
	out, err := getJSON[struct{ Departed []bus.DepartedUser }](ctx, c, pathOf("/v1/departed-users").withQuery("user", user))
	return out.Departed, err
}

// KeepSecrets records that the secrets which a revoked, suspended or expired user knows stay in use, so that the cluster
// stops reporting them. Only admins may call it. The request is retried if its response is lost.
func (c *Client) KeepSecrets(ctx context.Context, user string) (bus.Change, error) {
	return sendIdempotent[bus.Change](ctx, c, http.MethodPost, userPath(user).join("/keep-secrets"), nil)
}

// EndOldHookSecrets ends the secrets that renewals of a webhook have replaced, before their hour is over. The newest
// secret keeps working. The request is retried if its response is lost.
func (c *Client) EndOldHookSecrets(ctx context.Context, id bus.RoomID, name bus.HookName) (bus.Change, error) {
	return sendIdempotent[bus.Change](ctx, c, http.MethodDelete, roomPath(id).join("/hooks/").joinName(name).join("/old-secrets"), nil)
}
