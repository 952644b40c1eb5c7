package client

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"

	"unibus.internal/bus"
)

// Cluster returns the state of the nodes, as seen by the node that answers. Only
// admins may call it.
func (c *Client) Cluster(ctx context.Context) (bus.Cluster, error) {
	return getJSON[bus.Cluster](ctx, c, pathOf("/v1/cluster"))
}

// Connections returns all open connections that match q, fetching every page. The result's Missing field lists the
// servers that did not respond, whose connections are unknown. Only admins may call it.
func (c *Client) Connections(ctx context.Context, q bus.ConnectionQuery) (bus.ConnectionList, error) {
	var last bus.ConnectionList
	missing := map[string]bool{}
	servers := 0
	after := ""
	connections, err := readAllPages(&after, func() (_ []bus.ConnectionInfo, _ string, err error) {
		last, err = getJSON[bus.ConnectionList](ctx, c, pathOf("/v1/connections").withQuery("user", q.User, "room",
			q.Room, "server", q.Server, "app_account", q.Account, "subject", q.Subject, "after", after, "limit", maxPageSize))
		for _, m := range last.Missing {
			missing[m] = true
		}
		var answered, of int
		if n, _ := fmt.Sscanf(last.Servers, "%d/%d", &answered, &of); n == 2 {
			servers = max(servers, of)
		}
		return last.Connections, last.Next, err
	})
	// The server answers each page separately. If a node did not answer for one of
	// them, its list is incomplete.
	last.Servers = fmt.Sprintf("%d/%d", max(servers-len(missing), 0), servers)
	last.Connections = connections
	last.Missing = append([]string{}, slices.Sorted(maps.Keys(missing))...)
	return last, err
}

// Kick closes a user's connections. A non-empty server limits it to that server, and a non-zero cid to one connection.
// The user keeps their access, and their clients reconnect. The request is retried if its response is lost.
func (c *Client) Kick(ctx context.Context, user, server string, cid uint64) (bus.Change, error) {
	return sendIdempotent[bus.Change](ctx, c, http.MethodDelete,
		userPath(user).join("/connections").withQuery("server", server, "cid", cid), nil)
}
