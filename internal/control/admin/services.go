package admin

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/change"
)

// CreateService creates a machine user whose home is account, with the access that request describes: see
// change.Store.CreateService.
func (l *Live) CreateService(ctx context.Context, account bus.AppAccount, name bus.Handle, request bus.GrantChange) (bus.Change, error) {
	request = request.WithDefaults(account)

	// AuditEntry.IsAboutAccount parses this text.
	entry := bus.AuditEntry{Account: account, Detail: fmt.Sprintf("handle %.32s role %s account %.32s", name, bus.Member, account)}
	result, err := l.record(ctx, audit.UserAdd, &entry, func() (bus.Change, error) {
		if err := l.checkNewHomeUser(ctx, account, name); err != nil {
			return bus.Change{}, err
		}

		res, err := l.Store.CreateService(ctx, account, name, request)
		if grant, isGranted := res.NewUser.GrantFor(account, l.Now()); isGranted {
			entry.User = res.NewUser.Key.NKey()
			entry.Detail += fmt.Sprintf(" (service: %.400s, %s)", grant.String(), describeExpiry(grant.ExpiresAt))
		}
		return l.toChange(res, err)
	})
	return result, l.withHintForCaller(err, account)
}

// PreviewService returns a service's access before and after CreateService, or the error that it would return. It changes
// nothing, and adds no entry to the audit log.
func (l *Live) PreviewService(ctx context.Context, account bus.AppAccount, name bus.Handle, request bus.GrantChange) (bus.AccessPreview, error) {
	if err := l.checkNewHomeUser(ctx, account, name); err != nil {
		return bus.AccessPreview{}, l.withHintForCaller(err, account)
	}
	preview, err := l.Store.PreviewService(ctx, account, name, request.WithDefaults(account))
	return preview, l.withHintForCaller(err, account)
}

// checkNewHomeUser makes the checks for a new home user that need the servers' list of accounts: account must exist, and
// name must not belong to another account, even one that has no users yet.
func (l *Live) checkNewHomeUser(ctx context.Context, account bus.AppAccount, name bus.Handle) error {
	if _, err := bus.ParseAppAccount(string(account)); err != nil {
		return err
	}
	if u, _, _ := l.View.State().UserByHandle(name); u.Home == account { // not new, and may have been handed over with any name
		return nil
	}

	servers, err := l.requestAccountsOfMajority(ctx)
	if err != nil {
		return err
	}
	if err := checkServersHave(account, servers); err != nil {
		return err
	}

	var declared []bus.AppAccount
	for _, accounts := range servers {
		declared = slices.AppendSeq(declared, maps.Keys(accounts))
	}
	return change.CheckHomeName(name, account, declared)
}
