package admin

import (
	"context"
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
)

// AddUserWith registers a new user with their first settings and grants, in one write. The audit log still gets an entry
// for each account, because the account's owners, and every search for its grants, rely on those.
func (l *Live) AddUserWith(ctx context.Context, key bus.UserKey, handle bus.Handle, role bus.Role, setup bus.UserSetup) (bus.Change, error) {
	if !setup.Machine && !setup.DisableKey && len(setup.Grants) == 0 {
		return l.AddUser(ctx, key, handle, role)
	}

	var accounts []bus.AppAccount
	for _, g := range setup.Grants {
		accounts = append(accounts, g.Account)
	}
	accounts = slices.Compact(slices.Sorted(slices.Values(accounts)))

	entry := bus.AuditEntry{User: key.NKey(), Detail: fmt.Sprintf("handle %s role %s machine %t", handle, role, setup.Machine)}
	if setup.DisableKey {
		entry.Detail += " key disabled"
	}

	var added record.User
	return l.recordInitialGrants(ctx, key, accounts, &added, func() (bus.Change, error) {
		return l.Change(ctx, audit.UserAdd, entry, func() (change.Result, error) {
			for _, account := range accounts {
				if err := l.checkNewGrantPossible(ctx, account); err != nil {
					return change.Result{}, err
				}
			}
			res, err := l.Store.AddUserWith(ctx, key, handle, role, setup)
			added = res.NewUser
			return res, err
		})
	})
}

// recordInitialGrants calls addUser inside one audited grant for each of accounts. addUser stores the new record in added.
func (l *Live) recordInitialGrants(
	ctx context.Context, key bus.UserKey, accounts []bus.AppAccount, added *record.User, addUser func() (bus.Change, error),
) (bus.Change, error) {
	if len(accounts) == 0 {
		return addUser()
	}

	// A request ID pairs an attempt with its outcome, so each grant needs its own.
	caller := l.caller
	caller.Request = ""

	account := accounts[0]
	entry := bus.AuditEntry{User: key.NKey(), Account: account, Detail: fmt.Sprintf("account %.32s", account)} // AuditEntry.IsAboutAccount parses this text
	return l.As(caller).record(ctx, audit.AccountGrant, &entry, func() (bus.Change, error) {
		result, err := l.recordInitialGrants(ctx, key, accounts[1:], added, addUser)
		if err == nil {
			state := l.View.State()
			entry.Detail = describeGrant(access.UserAccess(state, *added), account, bus.Consequences{}, state.Now)
		}
		return result, err
	})
}
