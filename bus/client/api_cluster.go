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
// servers that did not respond, whose connections are unknown. Callers other than admins and auditors get their own
// connections, and those to the accounts in which they have full or read-only access.
func (c *Client) Connections(ctx context.Context, q bus.ConnectionQuery) (bus.ConnectionList, error) {
	var page bus.ConnectionList
	unresponsive := map[string]bool{}
	totalServers := 0
	cursor := ""

	connections, err := readAllPages(&cursor, func() (_ []bus.ConnectionInfo, _ string, err error) {
		page, err = getJSON[bus.ConnectionList](ctx, c, pathOf("/v1/connections").withQuery("user", q.User, "room",
			q.Room, "server", q.Server, "app_account", q.Account, "subject", q.Subject, "after", cursor, "limit", maxPageSize))

		for _, m := range page.Missing {
			unresponsive[m] = true
		}

		// Servers has the form "2/3": the servers that responded, out of all servers.
		var answered, total int
		if n, _ := fmt.Sscanf(page.Servers, "%d/%d", &answered, &total); n == 2 {
			totalServers = max(totalServers, total)
		}
		return page.Connections, page.Next, err
	})
	// Each page is a separate survey of the servers. If a server missed any of them, the list of its connections is
	// incomplete, so it counts as missing.
	page.Servers = fmt.Sprintf("%d/%d", max(totalServers-len(unresponsive), 0), totalServers)
	page.Connections = connections
	page.Missing = append([]string{}, slices.Sorted(maps.Keys(unresponsive))...)
	return page, err
}

// Kick closes a user's connections. A non-empty server limits it to that server, and a non-zero cid to one connection.
// The user keeps their access, and their clients reconnect. The request is retried if its response is lost.
func (c *Client) Kick(ctx context.Context, user, server string, cid uint64) (bus.Change, error) {
	return sendIdempotent[bus.Change](ctx, c, http.MethodDelete,
		userPath(user).join("/connections").withQuery("server", server, "cid", cid), nil)
}
