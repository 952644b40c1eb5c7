package admin

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/natsd/stream"
)

// AccountAudit returns one page of the audit entries about q.Account that the caller may read as one of its owners: see
// audit.ReadAsOwner. It returns a bus.Forbidden error if the caller isn't an owner.
func (l *Live) AccountAudit(ctx context.Context, q bus.AuditQuery) (records []bus.AuditRecord, next string, err error) {
	since, isOwner := access.OwnerSince(l.View.State(), l.caller.Key, q.Account)
	if !isOwner {
		return nil, "", bus.E(bus.Forbidden, "only admins, auditors and an account's owners can read its audit entries")
	}
	return audit.ReadAsOwner(ctx, l.Conn, q, since)
}

// auditedAccount returns the application account whose owners may read about the change that entry describes, if there is
// one. That is the account that entry names, or else the home of the affected user.
func (l *Live) auditedAccount(entry bus.AuditEntry) bus.AppAccount {
	state := l.View.State()
	switch {
	case state.Level < stream.Level13, entry.Room != "":
		return ""
	case entry.Account != "":
		return entry.Account
	}
	return access.HomeOf(state, entry.User)
}
