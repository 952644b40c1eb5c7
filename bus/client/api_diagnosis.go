package client

import (
	"context"

	"unibus.internal/bus"
)

// DiagnoseUser helps explain why a user can't connect. It returns their account grants, login tokens and connections,
// and the reasons for recent rejected logins and disconnects. Admins and auditors can query any user, and others only
// themselves.
func (c *Client) DiagnoseUser(ctx context.Context, user string) (bus.UserDiagnosis, error) {
	return getJSON[bus.UserDiagnosis](ctx, c, userPath(user).join("/diagnosis"))
}

// ConnectionEvents returns the recent rejected logins and disconnects that match q, including those of clients with
// unknown credentials. Only admins and auditors may call it.
func (c *Client) ConnectionEvents(ctx context.Context, q bus.ConnectionEventQuery) (bus.ConnectionEventList, error) {
	return getJSON[bus.ConnectionEventList](ctx, c,
		pathOf("/v1/connection-events").withQuery("user", q.User, "app_account", q.Account, "since", q.Since, "all", q.All))
}
