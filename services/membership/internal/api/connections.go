package api

import (
	"context"
	"fmt"
	"net/http"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/change"
	"unibus.internal/services/membership/internal/api/route"
	"unibus.internal/services/membership/internal/api/schema"
)

type connectionQuery struct {
	User   apibody.UserName `query:"user"`
	Room   bus.RoomID       `query:"room" doc:"Only list the connections of this room's current members."`
	Server schema.NodeName  `query:"server"`
	After  string           `query:"after" doc:"The pagination cursor. To get the next page, pass the value of next from the previous response."`
	Limit  int              `query:"limit" minimum:"1" maximum:"500" default:"100" doc:"The maximum number of items to return."`

	Account bus.AppAccount `query:"app_account" doc:"Only list connections to this application account."`
	Subject string         `query:"subject" doc:"Only list connections that have a subscription matching this subject. Requires app_account."`
}

type userConnectionsQuery struct {
	User  apibody.UserName `path:"user"`
	After string           `query:"after" doc:"The pagination cursor. To get the next page, pass the value of next from the previous response."`
	Limit int              `query:"limit" minimum:"1" maximum:"500" default:"100" doc:"The maximum number of items to return."`
}

type kickRequest struct {
	userPath
	Server schema.NodeName `query:"server" doc:"Only close connections to this node."`
	CID    uint64          `query:"cid" minimum:"1" doc:"Only close the connection with this connection ID. Requires server."`

	Account bus.AppAccount `query:"app_account" doc:"Only close connections to this application account."`
}

func (q *connectionQuery) target(c *caller) target {
	if q.Room != "" { // it would reveal the room's members
		return target{}
	}
	return c.connectionsTarget(q.User, q.Account)
}

func (a *api) listConnections(ctx context.Context, c *caller, in *connectionQuery) (bus.ConnectionList, error) {
	if err := c.checkUserFilter(in.User, in.Account); err != nil {
		return bus.ConnectionList{}, err
	}

	reader := pageReader{key: c.key, scope: fmt.Sprint(c.isAdminOrAuditor(), c.accountsWith(viewer))}
	return a.connectionPages.read(reader, in, func(q bus.ConnectionQuery) (bus.ConnectionList, error) {
		var scope *change.ConnectionScope
		if !c.isAdminOrAuditor() {
			scope = &change.ConnectionScope{User: c.key, Accounts: c.accountsWith(viewer)}
		}
		list, err := c.admin.ConnectionsCovering(ctx, q, scope)
		list.IsPartial = c.isListPartial(in.Account)
		return c.visibleConnections(list), err
	})
}

func (r *kickRequest) check(*caller) error {
	if r.CID != 0 && r.Server == "" {
		return invalidf("`cid` requires `server`, because connection IDs are only unique within one server")
	}
	return nil
}

func (r *kickRequest) target(c *caller) target { return c.userInAccountTarget(r.User, r.Account) }

func (r *kickRequest) resolve(c *caller) error { return r.resolveTeammate(c, r.Account) }

func (a *api) kickConnections(ctx context.Context, c *caller, in *kickRequest) (bus.Change, error) {
	if in.Account != "" {
		return c.admin.KickInAccount(ctx, in.Account, string(in.User), string(in.Server), in.CID)
	}
	return c.admin.Kick(ctx, string(in.User), string(in.Server), in.CID)
}

// connectionOperations returns the routes for connections.
func connectionOperations() []operation {
	errors := []int{http.StatusForbidden, http.StatusNotFound}
	example := bus.ConnectionList{Connections: []bus.ConnectionInfo{exampleConnection}, Servers: "3/3", Missing: []string{}}

	return []operation{
		queryOperation(route.Spec{
			ID: "listConnections", Method: http.MethodGet, Path: "/v1/connections", Tag: "connections",
			Summary: "List open NATS connections",
			Detail: connectionScopeNote + "Only admins and auditors may filter by room. " +
				"Connections are sorted by server and connection ID. The first " +
				"page is current, but later pages are cached, and can be 5 seconds old. Servers that don't respond are " +
				"listed in `missing`, and their connections are omitted. " + pagingNote,
			Response: example, Errors: errors,
		}, connectionList, (*api).listConnections),
		queryOperation(route.Spec{
			ID: "listUserConnections", Method: http.MethodGet, Path: "/v1/users/{user}/connections", Tag: "connections",
			Summary:  "List a user's connections",
			Detail:   "Requires the admin or auditor role. This works like `GET /v1/connections`, but for one user.",
			Response: example, Errors: errors,
		}, connectionList, func(a *api, ctx context.Context, c *caller, in *userConnectionsQuery) (bus.ConnectionList, error) {
			return a.listConnections(ctx, c, &connectionQuery{User: in.User, After: in.After, Limit: in.Limit})
		}),
		writeOperation(route.Spec{
			ID: "kickConnections", Method: http.MethodDelete, Path: "/v1/users/{user}/connections", Tag: "connections",
			Summary: "Close a user's connections",
			Detail: "Available to admins, and with `app_account` to that account's owners. " +
				"By default, all of the user's connections are closed. Pass the `server` query " +
				"parameter to close only those to one node, and add `cid` to close a single connection. " +
				"The user keeps their access, so their clients can reconnect.",
			Response: exampleKick, Errors: []int{http.StatusForbidden, http.StatusNotFound},
		}, http.StatusOK, audit.ConnectionKick, (*api).kickConnections),
	}
}
