package api

import (
	"context"
	"net/http"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
)

type connectionQuery struct {
	User   userName   `query:"user"`
	Room   bus.RoomID `query:"room" doc:"only connections of the current members of this room"`
	Server nodeName   `query:"server"`
	After  string     `query:"after" doc:"the value of next in the previous page"`
	Limit  int        `query:"limit" minimum:"1" maximum:"500" default:"100"`

	Account bus.AppAccount `query:"app_account" doc:"only connections to this application account"`
	Subject string         `query:"subject" doc:"only connections with a subscription that matches this subject; needs app_account"`
}

type userConnectionsQuery struct {
	User  userName `path:"user"`
	After string   `query:"after" doc:"the value of next in the previous page"`
	Limit int      `query:"limit" minimum:"1" maximum:"500" default:"100"`
}

type kickRequest struct {
	userPath
	Server nodeName `query:"server" doc:"only connections to this node"`
	CID    uint64   `query:"cid" minimum:"1" doc:"only the connection with this id; needs server"`
}

func (a *api) listConnections(ctx context.Context, c *caller, in *connectionQuery) (bus.ConnectionList, error) {
	return a.connectionPages.read(c.key, in, func(q bus.ConnectionQuery) (bus.ConnectionList, error) { return c.admin.Connections(ctx, q) })
}

func (r *kickRequest) check(*caller) error {
	if r.CID != 0 && r.Server == "" {
		return invalidf("`cid` requires `server`, because connection IDs are only unique within one server")
	}
	return nil
}

// connectionOperations returns the routes for connections.
func connectionOperations() []operation {
	errors := []int{http.StatusForbidden, http.StatusNotFound}
	example := bus.ConnectionList{Connections: []bus.ConnectionInfo{exampleConnection}, Servers: "3/3", Missing: []string{}}

	return []operation{
		queryOperation(operationSpec{
			id: "listConnections", method: http.MethodGet, path: "/v1/connections", tag: "connections",
			summary:  "List the open connections",
			detail:   "Admins and auditors only. Sorted by server and cid. The first page is current, and later ones may be 5 s old. For the next page, send next as after. On the last page next is empty. The servers in missing did not answer, and their connections are not in the list.",
			response: example, errors: errors,
		}, connectionList, (*api).listConnections),
		queryOperation(operationSpec{
			id: "listUserConnections", method: http.MethodGet, path: "/v1/users/{user}/connections", tag: "connections",
			summary:  "List a user's connections",
			detail:   "Admins and auditors only. Otherwise like listConnections.",
			response: example, errors: errors,
		}, connectionList, func(a *api, ctx context.Context, c *caller, in *userConnectionsQuery) (bus.ConnectionList, error) {
			return a.listConnections(ctx, c, &connectionQuery{User: in.User, After: in.After, Limit: in.Limit})
		}),
		writeOperation(operationSpec{
			id: "kickConnections", method: http.MethodDelete, path: "/v1/users/{user}/connections", tag: "connections",
			summary:  "Close a user's connections",
			detail:   "Admins only. Closes all of them, those to one server, or a single one. The user keeps their access, so clients connect again.",
			response: exampleKick, errors: []int{http.StatusForbidden, http.StatusNotFound},
		}, http.StatusOK, admin.ConnectionKick, func(_ *api, ctx context.Context, c *caller, in *kickRequest) (bus.Change, error) {
			return c.admin.Kick(ctx, string(in.User), string(in.Server), in.CID)
		}),
	}
}
