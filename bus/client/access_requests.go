package client

import (
	"context"
	"net/http"

	"unibus.internal/bus"
)

// AccessRequests are requests for access to rooms, on behalf of the caller of API.
type AccessRequests struct{ API *Client }

// Ask requests temporary access to a room. The response does not reveal whether the room exists,
// except that members of a room that this room trusts are approved at once.
func (a AccessRequests) Ask(ctx context.Context, r bus.AccessRequest) (bus.Change, error) {
	in := nonZeroParams("seconds", r.Seconds, "why", r.Why)
	in["room"], in["role"] = r.Room, r.Role
	return requestJSON[bus.Change](ctx, a.API,
		request{method: http.MethodPost, apiPath: pathOf("/v1/requests"), idempotent: true, newRoute: true}, in)
}

// List returns the access requests for a room, or for all rooms of the caller if id is empty. Requests
// with Through set were approved automatically.
func (a AccessRequests) List(ctx context.Context, id bus.RoomID) ([]bus.AccessRequestInfo, error) {
	out, err := requestJSON[struct{ Requests []bus.AccessRequestInfo }](ctx, a.API, request{
		method:  http.MethodGet,
		apiPath: pathOf("/v1/requests").withQuery("room", id), idempotent: true, newRoute: true,
	}, nil)
	return out.Requests, err
}

// Grant returns the membership that a user has requested. To approve the request, pass the result to
// Client.AdmitMember or Keys.AdmitMember. The error is NotFound if the user has no pending request.
func (a AccessRequests) Grant(ctx context.Context, id bus.RoomID, user string) (bus.MemberGrant, error) {
	all, err := a.List(ctx, id)
	if err != nil {
		return bus.MemberGrant{}, err
	}
	for _, r := range all {
		if r.Through == "" && (string(r.Handle) == user || r.SignPub.NKey() == user || r.SignPub.Hex() == user) {
			return bus.MemberGrant{Role: r.Role, ExpiresAt: &r.ExpiresAt, Asked: true}, nil
		}
	}
	return bus.MemberGrant{}, bus.E(bus.NotFound, "%s waits for no access to room %s", user, id).
		WithHint("unibusctl room requests %s", id)
}

// Refuse denies a user's access request. Users withdraw their own request the same way.
func (a AccessRequests) Refuse(ctx context.Context, id bus.RoomID, user string) (bus.Change, error) {
	room := roomPath(id)
	to := apiPath{room.path + "/requests/" + user, memberPath(id, user).err}
	return requestJSON[bus.Change](ctx, a.API,
		request{method: http.MethodDelete, apiPath: to, idempotent: true, newRoute: true}, nil)
}
