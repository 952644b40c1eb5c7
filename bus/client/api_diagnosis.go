package client

import (
	"context"

	"unibus.internal/bus"
)

// DiagnoseUser returns a user's grants, login tokens and connections, and the last refusals and disconnects with their reasons.
// Admins and auditors may ask about anybody, and others about themselves. A node of an earlier release answers with
// bus.NotFound.
func (c *Client) DiagnoseUser(ctx context.Context, user string) (bus.UserDiagnosis, error) {
	return getJSON[bus.UserDiagnosis](ctx, c, userPath(user).join("/diagnosis"))
}

// ConnectionEvents returns the last refusals and disconnects that q selects, also of clients whose credential belongs to no
// user. Only admins and auditors may call it.
func (c *Client) ConnectionEvents(ctx context.Context, q bus.ConnectionEventQuery) (bus.ConnectionEventList, error) {
	return getJSON[bus.ConnectionEventList](ctx, c,
		pathOf("/v1/connection-events").withQuery("user", q.User, "app_account", q.Account, "since", q.Since, "all", q.All))
}
