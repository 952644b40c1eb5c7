package accesscmd

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

// caller is whoever runs the command. Commands use it to send an account's owner to the requests that are confined to
// that account, and to choose hints. Only the cluster decides what the caller may do.
type caller struct {
	bus.UserDetail
	isOperator bool // uses --direct, and so has an admin's powers but no user
}

func readCaller(ctx context.Context, a *cmdutil.App, b cmdutil.Backend) (caller, error) {
	if a.Settings.Direct {
		return caller{isOperator: true}, nil
	}
	me, err := b.Me(ctx)
	return caller{UserDetail: me}, err
}

// lookUpCaller is readCaller for a command that has no open backend.
func lookUpCaller(ctx context.Context, a *cmdutil.App) (caller, error) {
	if a.Settings.Direct { // saves connecting
		return caller{isOperator: true}, nil
	}
	return cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) (caller, error) { return readCaller(ctx, a, b) })
}

func (c caller) isAdmin() bool { return c.isOperator || c.Role == bus.Admin }

// seesEverything reports whether the caller may list the users, tokens and invites of the whole cluster.
func (c caller) seesEverything() bool { return c.isOperator || c.Role.MayInspect() }

// is reports whether user, a username or an nkey, names the caller.
func (c caller) is(user string) bool {
	return user != "" && (user == string(c.Handle) || user == c.NKey)
}

// actsAsOwnerOf reports whether the caller may manage account as its owner, and not as an admin.
func (c caller) actsAsOwnerOf(account bus.AppAccount) bool {
	return !c.isAdmin() && slices.Contains(c.OwnedAccounts, account)
}

// actsAsOwner reports whether the caller may manage some account as its owner, and not as an admin.
func (c caller) actsAsOwner() bool { return !c.isAdmin() && len(c.OwnedAccounts) > 0 }

// seesOnlyOwnAccounts reports whether the caller is an owner whose lists must each be confined to one account.
func (c caller) seesOnlyOwnAccounts() bool { return c.actsAsOwner() && !c.seesEverything() }

// listLogins returns the tokens or workload logins of user in account, where "" means any, that the caller may see. list sends
// one request, and accountOf returns the account of a row.
//
// The cluster shows a member the rows of other users only in a request for one account. So without an account, listLogins
// adds the accounts that the caller owns, or looks for another user in all that the caller may view.
func listLogins[T any](
	c caller, account bus.AppAccount, user string, list func(bus.AppAccount, string) ([]T, error), accountOf func(T) bus.AppAccount,
) ([]T, error) {
	accounts := c.OwnedAccounts
	if user != "" {
		accounts = c.ViewedAccounts
	}
	if c.seesEverything() || account != "" || c.is(user) || len(accounts) == 0 {
		return list(account, user)
	}

	rows := []T{}
	if user == "" {
		own, err := list("" /* any account */, "" /* the caller */)
		if err != nil {
			return nil, err
		}
		rows = append(rows, slices.DeleteFunc(own, func(row T) bool { return slices.Contains(accounts, accountOf(row)) })...)
	}

	for _, account := range accounts {
		inAccount, err := list(account, user)
		if err != nil && bus.CodeOf(err) != bus.NotFound { // the user may be known in only some of the accounts
			return nil, err
		}
		rows = append(rows, inAccount...)
	}
	return rows, nil
}
