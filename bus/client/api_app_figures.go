package client

import (
	"context"
	"strconv"
	"strings"

	"unibus.internal/bus"
)

// AppStreams returns the figures of the streams, buckets and object stores that q selects, the worst first. Admins and auditors
// see those of every account, and other users those of the accounts in which they have full rights.
func (c *Client) AppStreams(ctx context.Context, q bus.AppFiguresQuery) (bus.AppStreamList, error) {
	return getJSON[bus.AppStreamList](ctx, c, figuresPath(pathOf("/v1/app-streams"), q))
}

// AppConsumers returns the figures of the consumers that q selects, the worst first, for the same users as [Client.AppStreams].
func (c *Client) AppConsumers(ctx context.Context, q bus.AppFiguresQuery) (bus.AppConsumerList, error) {
	return getJSON[bus.AppConsumerList](ctx, c, figuresPath(pathOf("/v1/app-consumers"), q))
}

// Attention returns what is wrong in the application accounts whose figures the caller may see.
func (c *Client) Attention(ctx context.Context) (bus.Attention, error) {
	return getJSON[bus.Attention](ctx, c, pathOf("/v1/attention"))
}

func figuresPath(route apiPath, q bus.AppFiguresQuery) apiPath {
	return route.withQuery("app_account", q.Account, "stream", quoteUnsignable(q.Stream), "name", quoteUnsignable(q.Name), "offset", q.Offset, "limit", q.Limit)
}

// quoteUnsignable quotes a name with control characters, which programs may choose, and which no signed request can contain.
func quoteUnsignable(name string) string {
	if strings.ContainsFunc(name, func(r rune) bool { return r < ' ' || r == 0x7f }) {
		return strconv.Quote(name)
	}
	return name
}
