package main

import (
	"context"

	"unibus.internal/bus"
)

// warnOfLeaks tells of each pattern that delivers more than it names.
func warnOfLeaks(a *app, given bus.AccountAccess) {
	for _, leak := range given.CredentialPermissions().Leaks() {
		a.Infof("WARNING: account %s: %s", given.Account, leak)
	}
}

// warnOfGrantedLeaks is warnOfLeaks after a command has given user the rights named, which may be nil. It reads the grants, because
// the command has kept the patterns that it does not name. The change is made, so a failure to read them is no error.
func warnOfGrantedLeaks(ctx context.Context, a *app, user string, named *bus.AccountRights, accounts ...bus.AppAccount) {
	if named == nil || named.Subscribe.IsZero() {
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
