package api

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/change"
	"unibus.internal/services/membership/internal/api/route"
)

// requestAccess handles a user's request for a temporary membership in a room. It stores the request in the caller's
// own user record, so that neither the code path nor the timing reveals whether the room exists.
//
// The request normally waits for an owner's approval. It is approved immediately if the room's grant_to setting names
// another room, and the caller is a member of that one.
func (a *api) requestAccess(ctx context.Context, c *caller, in *apibody.RequestAccess) (bus.Change, error) {
	request := bus.AccessRequest{Room: in.Room, Role: in.Role, Seconds: in.Seconds, Why: in.Why}
	entry := bus.AuditEntry{User: c.key.NKey(), Room: in.Room, Detail: fmt.Sprintf("%s for %s", request.Role, bus.BriefDuration(request.Duration()))}
	requestResult, err := c.admin.Change(ctx, audit.AccessRequestCreate, entry, func() (change.Result, error) {
		return change.RequestAccess(ctx, c.admin.Store, c.key, request)
	})
	if err != nil {
		return requestResult, err
	}

	// Try to approve the request, with the caller as both requester and approver.
	grant, _, _, err := access.GrantForRequest(a.view.State(), in.Room, c.key, c.key)
	if err != nil { // an owner must approve, or the room does not exist
		return requestResult, nil // the caller must not learn which
	}
	grant.Asked = true // marks the grant as the approval of an access request
	return c.admin.AdmitMember(ctx, in.Room, c.key.NKey(), grant)
}

type listAccessRequestsQuery struct {
	Room bus.RoomID `query:"room" doc:"Only include this room."`
}

type askedAnswer struct {
	Requests []bus.AccessRequestInfo `json:"requests"`
}

// listAccessRequests returns the access requests for the rooms whose member list the caller may see. If in.Room is set,
// it returns only the requests for that room.
func (a *api) listAccessRequests(_ context.Context, c *caller, in *listAccessRequestsQuery) (askedAnswer, error) {
	if in.Room != "" {
		if err := a.authorize(c, memberList, c.roomTarget(in.Room, bus.UserKey{})); err != nil {
			return askedAnswer{}, err
		}
	}

	return askedAnswer{slices.DeleteFunc(access.AccessRequests(c.state), func(r bus.AccessRequestInfo) bool {
		isOtherRoom := in.Room != "" && r.Room != in.Room
		return isOtherRoom || checkPermission(c.principal(), memberList, c.roomTarget(r.Room, bus.UserKey{})) != nil
	})}, nil
}

type denyAccessRequest struct{ memberPath }

// resolve looks up the room named in the request path. It skips the lookup when callers withdraw their own access
// request.
func (r *denyAccessRequest) resolve(c *caller) error {
	if r.target(c).user == c.key {
		return nil
	}
	return r.memberPath.resolve(c)
}

func (a *api) denyAccess(ctx context.Context, c *caller, in *denyAccessRequest) (bus.Change, error) {
	requester := in.target(c).user
	return c.admin.Change(ctx, audit.AccessRequestDeny, bus.AuditEntry{User: requester.NKey(), Room: in.Room}, func() (change.Result, error) {
		return change.DenyAccess(ctx, c.admin.Store, in.Room, requester)
	})
}

// accessRequestOperations returns the routes for access requests. Approval goes through setMember.
func accessRequestOperations() []operation {
	example := bus.AccessRequestInfo{
		Room: "ops", SignPub: exampleAlice, Handle: "alice", Role: bus.Writer,
		Seconds: 7200, Why: "restore db1", At: exampleTime, ExpiresAt: exampleTime.Add(2 * time.Hour),
	}
	autoApproved := example
	autoApproved.Through = "oncall"

	return []operation{
		writeOperation(route.Spec{
			ID: "askForAccess", Method: http.MethodPost, Path: "/v1/requests", Tag: "rooms",
			Summary: "Request temporary access to a room",
			Detail: "The room's owners have 12 hours to approve the request, by calling `PUT " +
				"/v1/rooms/{room}/members/{user}` with `asked: true`. A room can also trust the members of another room, " +
				"which it names in its `grant_to` setting. If you are one of them, your request is approved immediately. The " +
				"response doesn't reveal whether the room exists. You can make five requests in 12 hours.",
			Body: apibody.RequestAccess{Room: "ops", Role: bus.Writer, Seconds: 7200, Why: "restore db1"}, Errors: []int{http.StatusConflict},
		}, http.StatusOK, audit.AccessRequestCreate, (*api).requestAccess),
		readOperation(route.Spec{
			ID: "listRequests", Method: http.MethodGet, Path: "/v1/requests", Tag: "rooms", Summary: "List requests for access to rooms",
			Detail: "Admins and auditors see the requests for all rooms, and other users see those for their own rooms. A " +
				"room can automatically approve requests from the members of another room. Such a request names that other " +
				"room in `through`, and stays listed until the access expires. " + roomFilterNote,
			Response: askedAnswer{[]bus.AccessRequestInfo{example, autoApproved}}, Errors: []int{http.StatusNotFound},
		}, meShow, (*api).listAccessRequests),
		writeOperation(route.Spec{
			ID: "refuseRequest", Method: http.MethodDelete, Path: "/v1/rooms/{room}/requests/{user}", Tag: "rooms",
			Summary: "Deny or withdraw an access request",
			Detail: "The room's owners and admins can deny a request, and users can withdraw their own. The requester isn't " +
				"notified of a denial. " + notFoundNote,
		}, http.StatusOK, audit.AccessRequestDeny, (*api).denyAccess),
	}
}
