package client

import (
	"context"
	"net/http"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
)

// RequestAccess asks for a temporary membership in a room. The response does not reveal whether the room exists, with
// one exception: the request is approved immediately if the caller belongs to another room that the requested room
// trusts.
func (c *Client) RequestAccess(ctx context.Context, r bus.AccessRequest) (bus.Change, error) {
	in := apibody.RequestAccess{Room: r.Room, Role: r.Role, Seconds: r.Seconds, Why: r.Why}
	return sendIdempotent[bus.Change](ctx, c, http.MethodPost, pathOf("/v1/requests"), in)
}

// AccessRequests returns the access requests for a room, or for all of the caller's rooms if id is empty. Requests with
// Through set were approved automatically.
func (c *Client) AccessRequests(ctx context.Context, id bus.RoomID) ([]bus.AccessRequestInfo, error) {
	out, err := getJSON[struct{ Requests []bus.AccessRequestInfo }](ctx, c, pathOf("/v1/requests").withQuery("room", id))
	return out.Requests, err
}

// RequestedGrant returns the membership that a user has requested. To approve the request, pass the result to
// Client.AdmitMember or Keys.AdmitMember. It returns a bus.NotFound error if the user has no pending request.
func (c *Client) RequestedGrant(ctx context.Context, id bus.RoomID, user string) (bus.MemberGrant, error) {
	requests, err := c.AccessRequests(ctx, id)
	if err != nil {
		return bus.MemberGrant{}, err
	}

	for _, r := range requests {
		isUser := string(r.Handle) == user || r.SignPub.NKey() == user || r.SignPub.Hex() == user

		// A request with Through set was approved automatically, so it isn't pending.
		if r.Through == "" && isUser {
			// Asked marks the grant as the approval of a request.
			return bus.MemberGrant{Role: r.Role, ExpiresAt: &r.ExpiresAt, Asked: true}, nil
		}
	}

	return bus.MemberGrant{}, bus.E(bus.NotFound, "%s has no pending access request for room %s", user, id).
		WithHint("unibusctl room requests %s", id)
}

// DenyAccessRequest denies a user's access request. Users withdraw their own request the same way.
func (c *Client) DenyAccessRequest(ctx context.Context, id bus.RoomID, user string) (bus.Change, error) {
	room := roomPath(id)
	path := apiPath{room.path + "/requests/" + user, memberPath(id, user).err}
	return sendIdempotent[bus.Change](ctx, c, http.MethodDelete, path, nil)
}
