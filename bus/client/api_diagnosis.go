package client

import (
	"context"
	"slices"

	"unibus.internal/bus"
)

// DiagnoseUser helps explain why a user can't connect. It returns their account grants, login tokens and connections,
// and their recent rejected logins, disconnects and permission violations. Admins and auditors can query any user, and
// everyone can query themselves. Other callers only get what concerns the accounts in which they have full or read-only
// access, and in which the user has or had a grant.
func (c *Client) DiagnoseUser(ctx context.Context, user string) (bus.UserDiagnosis, error) {
	return getJSON[bus.UserDiagnosis](ctx, c, userPath(user).join("/diagnosis"))
}

// DiagnoseUserInAccount returns the part of a user's diagnosis that concerns one application account. It fails if the
// node that responds is too old to filter by account.
func (c *Client) DiagnoseUserInAccount(ctx context.Context, user string, account bus.AppAccount) (bus.UserDiagnosis, error) {
	diagnosis, err := getJSON[bus.UserDiagnosis](ctx, c, userPath(user).join("/diagnosis").withQuery("app_account", account))
	if err != nil {
		return bus.UserDiagnosis{}, err
	}
	if !slices.Contains(diagnosis.Accounts, account) {
		return bus.UserDiagnosis{}, bus.E(bus.Unavailable, "the node that responded must be upgraded before it can diagnose a user in one account")
	}
	return diagnosis, nil
}

// ConnectionEvents returns the recent rejected logins, disconnects and permission violations that match q. Admins and
// auditors get all of them, including those of clients with unknown credentials. Other callers get their own, and those
// of the accounts in which they have full or read-only access.
func (c *Client) ConnectionEvents(ctx context.Context, q bus.ConnectionEventQuery) (bus.ConnectionEventList, error) {
	return getJSON[bus.ConnectionEventList](ctx, c,
		pathOf("/v1/connection-events").withQuery("user", q.User, "app_account", q.Account, "since", q.Since, "all", q.All))
}
