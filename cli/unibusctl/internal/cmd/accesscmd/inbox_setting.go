package accesscmd

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

// printInboxSetting prints the inbox prefix that a client must set, with the option of each common client. It prints
// nothing if prefix is empty.
func printInboxSetting(a *cmdutil.App, prefix string) {
	if prefix == "" {
		return
	}
	a.Infof("Inbox prefix: %s. Set it in the client, or its requests time out:", prefix)
	a.Infof("  nats.go:  nats.CustomInboxPrefix(%q)", prefix)
	a.Infof("  nats.js:  inboxPrefix: %q", prefix)
	a.Infof("  nats.py:  inbox_prefix=%q", prefix)
	a.Infof("  nats CLI: --inbox-prefix %s", prefix)
}

// reportInboxPrefixes prints a line for each of the granted accounts that has a private inbox.
func reportInboxPrefixes(a *cmdutil.App, accounts ...bus.AccountAccess) {
	for _, granted := range accounts {
		if granted.Inbox != "" {
			a.Infof("In account %s, programs must set the inbox prefix %s, or their requests time out.", granted.Account, granted.Inbox)
		}
	}
}

// lookUpInboxPrefix returns the inbox prefix of a user's grant for an account. It is for a note about a change that has
// succeeded, so it returns "" if the lookup fails.
func lookUpInboxPrefix(ctx context.Context, b cmdutil.Backend, user string, account bus.AppAccount) string {
	grants, _ := b.Grants(ctx, bus.GrantQuery{User: user, Account: account})
	grant, _ := cmdutil.FindGrant(grants, account)
	return grant.InboxPrefix()
}
