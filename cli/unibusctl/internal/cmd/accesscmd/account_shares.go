package accesscmd

import (
	"context"
	"errors"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

// showShares prints an empty line, a table of what accounts share with each other, and warnings about those shares. It
// uses grants to warn about responders that aren't allowed to reply.
func showShares(a *cmdutil.App, shares []bus.AppShareInfo, grants []bus.GrantInfo) error {
	if len(shares) == 0 {
		return nil
	}
	defer cmdutil.WarnAboutShares(a, shares, grants)
	return errors.Join(a.PrintText("\n"), cmdutil.ShowList(a, shares, cmdutil.ShareHeader(), cmdutil.ShareRow))
}

// readSharesOf returns the shares from and to the accounts of a user's grants.
func readSharesOf(ctx context.Context, a *cmdutil.App, user string, grants []bus.GrantInfo) []bus.AppShareInfo {
	if len(grants) == 0 {
		return nil
	}
	return readShares(ctx, a, bus.AppAccountQuery{User: user})
}

// readShares returns the shares from and to the accounts that match q. The shares are only additional information, so a
// failure is just a warning.
func readShares(ctx context.Context, a *cmdutil.App, q bus.AppAccountQuery) []bus.AppShareInfo {
	q.SkipUsage = true
	var list bus.AppAccountList
	err := a.WithBackend(ctx, cmdutil.AccountsTimeout, func(ctx context.Context, b cmdutil.Backend) (err error) {
		list, err = b.AppAccounts(ctx, q)
		return err
	})
	if err != nil {
		a.Infof("WARNING: what the accounts share with each other is not shown, because it couldn't be loaded: %v", err)
	}
	return cmdutil.SharesIn(list)
}
