package client

import (
	"context"
	"strconv"
	"strings"

	"unibus.internal/bus"
)

// AppStreams returns statistics for the streams, key-value buckets and object stores that match q, least healthy first.
// Admins and auditors see all application accounts. Other users see only the accounts in which they have full
// permissions.
func (c *Client) AppStreams(ctx context.Context, q bus.AppFiguresQuery) (bus.AppStreamList, error) {
	return getJSON[bus.AppStreamList](ctx, c, withStatsQuery(pathOf("/v1/app-streams"), q))
}

// AppConsumers returns statistics for the JetStream consumers that match q, least healthy first. It needs the same
// permissions as [Client.AppStreams].
func (c *Client) AppConsumers(ctx context.Context, q bus.AppFiguresQuery) (bus.AppConsumerList, error) {
	return getJSON[bus.AppConsumerList](ctx, c, withStatsQuery(pathOf("/v1/app-consumers"), q))
}

// Attention returns the current problems in application accounts. It covers the accounts that you can see with
// [Client.AppStreams].
func (c *Client) Attention(ctx context.Context) (bus.Attention, error) {
	return getJSON[bus.Attention](ctx, c, pathOf("/v1/attention"))
}

// withStatsQuery adds the filters and paging of a statistics query to route.
func withStatsQuery(route apiPath, q bus.AppFiguresQuery) apiPath {
	return route.withQuery("app_account", q.Account, "stream", quoteUnsignable(q.Stream),
		"name", quoteUnsignable(q.Name), "offset", q.Offset, "limit", q.Limit)
}

// quoteUnsignable returns name quoted if it contains control characters, and unchanged otherwise. Applications may
// choose such names, but a signed request can't contain them.
func quoteUnsignable(name string) string {
	if strings.ContainsFunc(name, func(r rune) bool { return r < ' ' || r == 0x7f }) {
		return strconv.Quote(name)
	}
	return name
}
