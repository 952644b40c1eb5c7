package accesscmd

import (
	"context"
	"errors"
	"slices"
	"strings"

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

// warnOfLocalConsumerPresets warns about each consume preset in granted that names a consumer of another account.
func warnOfLocalConsumerPresets(ctx context.Context, a *cmdutil.App, granted bus.AccountAccess) {
	if !slices.ContainsFunc(granted.Presets, func(p bus.Preset) bool { return strings.HasPrefix(string(p), "consume:") }) {
		return
	}
	for _, share := range readShares(ctx, a, bus.AppAccountQuery{Account: granted.Account}) {
		cmdutil.WarnOfLocalConsumerPreset(a, granted, share.AppShare)
	}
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
	var list bus.AppAccountList
	err := a.WithBackend(ctx, cmdutil.AccountsTimeout, func(ctx context.Context, b cmdutil.Backend) (err error) {
		list, err = b.AppAccounts(ctx, q)
		return err
	})
	if err != nil {
		a.Infof("WARNING: subjects shared with or by the user's accounts are not shown, because they couldn't be loaded: %v", err)
	}
	return cmdutil.SharesIn(list)
}
