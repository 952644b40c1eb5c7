package client

import (
	"context"

	"unibus.internal/bus"
)

// AppAccounts returns the application accounts that match q, with their limits, usage and streams.
func (c *Client) AppAccounts(ctx context.Context, q bus.AppAccountQuery) (bus.AppAccountList, error) {
	return getFiltered[bus.AppAccountList](ctx, c, "/v1/app-accounts", []any{"app_account", q.Account, "user", q.User}, "skip_usage", q.SkipUsage)
}
