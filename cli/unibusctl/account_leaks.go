package main

import (
	"context"

	"unibus.internal/bus"
)

// warnOfLeaks tells of each pattern that delivers more than it names, of each preset that a deny breaks, and of an inbox prefix
// without which programs time out.
func warnOfLeaks(a *app, given bus.AccountAccess) {
	for _, warning := range given.Warnings() {
		a.Infof("WARNING: account %s: %s", given.Account, warning)
	}
	if given.Inbox != "" {
		a.Infof("In account %s, programs must set the inbox prefix %s, or their requests time out.", given.Account, given.Inbox)
	}
}

// warnOfGrantedLeaks is warnOfLeaks after a command has given user the rights named, which may be nil. It reads the grants, because
// the command has kept the patterns that it does not name. The change is made, so a failure to read them is no error.
func warnOfGrantedLeaks(ctx context.Context, a *app, user string, named *bus.AccountRights, accounts ...bus.AppAccount) {
	if named == nil || named.Mode != bus.AccountPatterns {
		return
	}
	grants, _ := queryBackend(ctx, a, func(ctx context.Context, b backend) ([]bus.GrantInfo, error) {
		return b.Grants(ctx, bus.GrantQuery{User: user})
	})
	for _, account := range accounts {
		given := bus.AccountAccess{Account: account, AccountRights: *named}
		if g, ok := findGrant(grants, account); ok {
			given = g.AccountAccess
		}
		warnOfLeaks(a, given)
	}
}
