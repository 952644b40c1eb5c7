package client

import (
	"context"
	"net/http"

	"unibus.internal/bus"
)

// PreviewGrant returns a user's access to an application account before and after change, or the error with which
// GrantAccount would reject it. It changes nothing. Admins and the account's owners may call it. A node that is too old
// to support it returns an error with the reason [bus.ReasonNoRoute].
func (c *Client) PreviewGrant(ctx context.Context, account bus.AppAccount, user string, change bus.GrantChange) (bus.AccessPreview, error) {
	change, err := c.withGrantDefaults(ctx, account, user, change)
	if err != nil {
		return bus.AccessPreview{}, err
	}
	return sendGrant[bus.AccessPreview](ctx, c, http.MethodPost, grantPath(account, user).join("/preview"), change)
}

// PreviewMember returns a user's access to a room before and after g, or the error with which AdmitMember would reject
// it. It changes nothing. Only the room's owners and admins may call it. A node that is too old to support it returns
// an error with the reason [bus.ReasonNoRoute].
func (c *Client) PreviewMember(ctx context.Context, id bus.RoomID, user string, g bus.MemberGrant) (bus.AccessPreview, error) {
	return sendIdempotent[bus.AccessPreview](ctx, c, http.MethodPost, memberPath(id, user).join("/preview"), memberBody(g))
}
