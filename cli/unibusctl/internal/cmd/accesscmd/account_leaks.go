package accesscmd

import (
	"context"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/grantcheck"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

// reportPermissions prints what a grant with subject patterns really allows, after a command has set it, and warns of
// likely mistakes. fromFlags holds just the permissions on the command line. It prints nothing for other kinds of
// grant.
func reportPermissions(ctx context.Context, a *cmdutil.App, granted bus.AccountAccess, fromFlags bus.AccountRights) {
	if granted.Mode != bus.AccountPatterns || granted.IsSubscribeOnly() {
		return
	}

	a.Infof("Permissions in account %s:", granted.Account)
	for _, field := range permissionFields(granted.AccountRights) {
		a.Infof("%s: %s", field[0], field[1])
	}
	if granted.IsReadOnly() {
		a.Infof("Read-only access protects against mistakes. If you don't trust a reader, give them a separate account.")
	}
	// Warn if only one of publishing and subscribing is restricted. direction names the unrestricted one. A script that
	// just adds a deny rule gets no warning, and neither does a command that names the open direction.
	direction, warning := grantcheck.OpenDirection(granted.AccountRights)
	allowedByFlags := map[string][]string{"publish": fromFlags.Publish.Allow, "subscribe": fromFlags.Subscribe.Allow}[direction]
	if direction != "" && !slices.Contains(allowedByFlags, ">") &&
		(a.IsInteractive() || !hasOnlyDenies(fromFlags)) {
		a.Infof("WARNING: account %s: %s. To restrict that too, use %s.", granted.Account, warning, map[string]string{
			"publish": "--allow-publish PATTERN or --deny-publish '>'",
			"subscribe": "--allow-subscribe PATTERN. If it only publishes, use --private-inbox and set that inbox prefix in the client, " +
				"or --deny-subscribe '>' if it needs no replies or JetStream acknowledgements",
		}[direction])
	}

	warnOfPermissionPitfalls(a, granted)
	warnOfPresetTargets(ctx, a, granted)
}

// warnOfPresetTargets warns about presets that don't fit the account's streams, or the consumers that it imports.
func warnOfPresetTargets(ctx context.Context, a *cmdutil.App, granted bus.AccountAccess) {
	namesTarget := func(p bus.Preset) bool { return p != bus.ReadAllStreams }
	if !slices.ContainsFunc(granted.Presets, namesTarget) {
		return
	}

	// These are only warnings about a change that may be made already, so a slow node mustn't hold up the command.
	var list bus.AppAccountList
	_ = a.WithBackend(ctx, previewTimeout, func(ctx context.Context, b cmdutil.Backend) (err error) {
		list, err = b.AppAccounts(ctx, bus.AppAccountQuery{Account: granted.Account})
		return err
	})

	for _, account := range list.Accounts {
		hasAllStreams := account.Declared && account.AllUsers && len(list.Missing) == 0
		for _, warning := range grantcheck.TargetWarnings(granted.AccountRights, account, hasAllStreams) {
			a.Infof("WARNING: %s.", warning)
		}
		for _, share := range account.Shares {
			cmdutil.WarnOfLocalConsumerPreset(a, granted, share.AppShare)
		}
	}
}

// warnOfPermissionPitfalls warns about patterns that deliver more than they seem to, and presets that a deny rule
// breaks. It also points out a missing inbox, which makes an application's requests time out.
func warnOfPermissionPitfalls(a *cmdutil.App, granted bus.AccountAccess) {
	for _, warning := range grantcheck.Warnings(granted.AccountRights) {
		a.Infof("WARNING: account %s: %s", granted.Account, warning)
	}
	if lacksInbox(granted.AccountRights) && a.IsInteractive() {
		a.Infof("WARNING: account %s: these permissions allow no replies to reach the user, so requests and JetStream calls will time "+
			"out. If the application needs them, allow a reply inbox with --private-inbox. If the user's access comes from a single sign-on "+
			"group, change the group instead, or the user would keep the access after leaving it. See: unibusctl help account-rights", granted.Account)
	}
}

// lacksInbox reports whether r has allow lists for both publishing and subscribing, but allows no subject on which a
// reply could arrive.
func lacksInbox(r bus.AccountRights) bool {
	_, subscribe := r.Permissions()
	mayMatchInbox := func(pattern string) bool {
		return strings.HasPrefix(pattern, "_INBOX") || strings.HasPrefix(pattern, "*") || strings.HasPrefix(pattern, ">")
	}
	return len(r.Publish.Allow) > 0 && len(r.Subscribe.Allow) > 0 && !slices.ContainsFunc(subscribe.Allow, mayMatchInbox)
}

// reportUserPermissions prints what a user's grants for the accounts really allow, after a command has changed them, and
// returns those grants. It does nothing unless fromFlags, the permissions on the command line, has subject patterns.
func reportUserPermissions(
	ctx context.Context, a *cmdutil.App, user string, fromFlags *bus.AccountRights, accounts ...bus.AppAccount,
) (reported []bus.AccountAccess) {
	if fromFlags == nil || fromFlags.Mode != bus.AccountPatterns {
		return nil
	}

	for _, account := range accounts {
		// Read the whole grant, because it keeps the patterns that the command didn't mention. The change is already
		// made, so if the read fails, just fall back on the flags.
		grants, _ := cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) ([]bus.GrantInfo, error) {
			return b.Grants(ctx, bus.GrantQuery{Account: account, User: user})
		})

		granted := bus.AccountAccess{Account: account, AccountRights: *fromFlags}
		if g, ok := cmdutil.FindGrant(grants, account); ok {
			granted = g.AccountAccess
		}
		reportPermissions(ctx, a, granted, *fromFlags)
		reported = append(reported, granted)
	}
	return reported
}
