package accesscmd

import (
	"context"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/grantcheck"
)

// reportPermissions says what restricted permissions really allow, after a command has set them. named holds the permissions on
// the command line.
func reportPermissions(a *cmdutil.App, given bus.AccountAccess, named bus.AccountRights) {
	if given.Mode != bus.AccountPatterns {
		return
	}
	d := grantcheck.Describe(given.AccountRights)
	a.Infof("Permissions in account %s:", given.Account)
	for _, field := range permissionFields(d) {
		a.Infof("%s: %s", field[0], field[1])
	}
	if given.IsReadOnly() {
		a.Infof("Read-only access protects against mistakes. If you don't trust a reader, give them a separate account.")
	}
	// A script that just adds a deny rule gets no warning, as in earlier releases.
	if direction, warning := grantcheck.OpenDirection(given.AccountRights); direction != "" && (a.IsInteractive() || !hasOnlyDenies(named)) {
		a.Infof("WARNING: account %s: %s. To restrict that too, use %s.", given.Account, warning, map[string]string{
			"publish": "--allow-publish PATTERN or --deny-publish '>'",
			"subscribe": "--allow-subscribe PATTERN. If it only publishes, use --private-inbox and set that inbox prefix in the client, " +
				"or --deny-subscribe '>' if it needs no replies or JetStream acknowledgements",
		}[direction])
	}
	warnOfLeaks(a, given)
}

// warnOfLeaks tells of each pattern that delivers more than it names, of each preset that a deny breaks, and of an inbox or its
// prefix, without which programs time out.
func warnOfLeaks(a *cmdutil.App, given bus.AccountAccess) {
	for _, warning := range given.Warnings() {
		a.Infof("WARNING: account %s: %s", given.Account, warning)
	}
	if lacksInbox(given.AccountRights) && a.IsInteractive() {
		a.Infof("WARNING: account %s: these permissions allow no replies to reach the user, so requests and JetStream calls will time "+
			"out. If the application needs them, add --private-inbox, which keeps the other permissions. See: unibusctl help account-rights", given.Account)
	}
	if given.Inbox != "" {
		a.Infof("In account %s, programs must set the inbox prefix %s, or their requests time out.", given.Account, given.Inbox)
	}
}

// lacksInbox reports whether r names subjects for both directions, and none on which a reply could arrive.
func lacksInbox(r bus.AccountRights) bool {
	_, subscribe := r.Permissions()
	mayMatchInbox := func(pattern string) bool {
		return strings.HasPrefix(pattern, "_INBOX") || strings.HasPrefix(pattern, "*") || strings.HasPrefix(pattern, ">")
	}
	return len(r.Publish.Allow) > 0 && len(r.Subscribe.Allow) > 0 && !slices.ContainsFunc(subscribe.Allow, mayMatchInbox)
}

// warnOfGrantedLeaks calls reportPermissions for the user's grants after a command has changed them. named holds the rights on the
// command line, and may be nil. It reads the whole grants, because they keep the patterns that the command has not named. The
// change is already made, so a failed read is not an error.
func warnOfGrantedLeaks(ctx context.Context, a *cmdutil.App, user string, named *bus.AccountRights, accounts ...bus.AppAccount) {
	if named == nil || named.Mode != bus.AccountPatterns {
		return
	}
	grants, _ := cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) ([]bus.GrantInfo, error) {
		return b.Grants(ctx, bus.GrantQuery{User: user})
	})
	for _, account := range accounts {
		given := bus.AccountAccess{Account: account, AccountRights: *named}
		if g, ok := cmdutil.FindGrant(grants, account); ok {
			given = g.AccountAccess
		}
		reportPermissions(a, given, *named)
	}
}
