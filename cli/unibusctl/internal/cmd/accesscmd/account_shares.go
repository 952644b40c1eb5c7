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

// readSharesOf returns the shares from and to the accounts of a user's grants. The shares are only additional information, so a
// failure is just a warning.
func readSharesOf(ctx context.Context, a *cmdutil.App, user string, grants []bus.GrantInfo) (shares []bus.AppShareInfo) {
	if len(grants) == 0 {
		return nil
	}

	var list bus.AppAccountList
	err := a.WithBackend(ctx, cmdutil.AccountsTimeout, func(ctx context.Context, b cmdutil.Backend) (err error) {
		list, err = b.AppAccounts(ctx, bus.AppAccountQuery{User: user})
		return err
	})
	if err != nil {
		a.Infof("WARNING: subjects shared with or by the user's accounts are not shown, because they couldn't be loaded: %v", err)
	}
	return cmdutil.SharesIn(list)
}
