package admin

import (
	"context"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/hook"
)

// Hooks lists the webhooks that q selects, except revoked ones. It returns a bus.NotFound error if q specifies an
// unknown room.
func (l *Live) Hooks(_ context.Context, q bus.HookQuery) ([]bus.HookInfo, error) {
	if q.Room != "" {
		if _, err := l.roomInfo(q.Room); err != nil {
			return nil, err
		}
	}
	return l.View.State().Hooks(q)
}

// CreateHook creates a webhook for room id, and returns it with its secret. The hook is identified by a random public key that
// has no private key.
func (l *Live) CreateHook(ctx context.Context, id bus.RoomID, h bus.NewHook) (bus.HookCreated, error) {
	if _, err := hook.Parse(h.Template); err != nil {
		return bus.HookCreated{}, err
	}
	key := record.RandomPublicKey()
	return l.recordSecretChange(ctx, audit.HookCreate, id, key, hookAuditDetail(h.Name, h.Reads), func() (bus.HookCreated, error) {
		return l.Store.CreateHook(ctx, id, key, h)
	})
}

// RenewHook gives a hook a new secret.
func (l *Live) RenewHook(ctx context.Context, id bus.RoomID, name bus.HookName, ttl *time.Duration) (bus.HookCreated, error) {
	hookUser, err := l.View.State().Hook(id, name)
	if err != nil {
		return bus.HookCreated{}, err
	}
	return l.recordSecretChange(ctx, audit.HookRenew, id, hookUser.Key, hookAuditDetail(name, hookUser.Hook.Reads),
		func() (bus.HookCreated, error) { return l.Store.RenewHook(ctx, id, name, ttl) })
}

// hookAuditDetail describes a hook for the audit log, and says whether it is a read token.
func hookAuditDetail(name bus.HookName, reads bool) string {
	if reads {
		return "hook " + string(name) + ", which reads the room"
	}
	return "hook " + string(name)
}

// recordSecretChange calls do to create or renew the webhook with the given key in room id, and audits that change. The
// secret that do returns is never stored or logged.
func (l *Live) recordSecretChange(
	ctx context.Context, action string, id bus.RoomID, key bus.UserKey, detail string, do func() (bus.HookCreated, error),
) (created bus.HookCreated, err error) {
	_, err = l.Record(ctx, action, bus.AuditEntry{User: key.NKey(), Room: id, Detail: detail}, func() (bus.Change, error) {
		var err error
		created, err = do()
		return created.Change, err
	})
	return created, err
}

// RevokeHook revokes a webhook permanently.
func (l *Live) RevokeHook(ctx context.Context, id bus.RoomID, name bus.HookName) (bus.Change, error) {
	hookUser, err := l.View.State().Hook(id, name)
	if err != nil {
		return bus.Change{}, err
	}

	return l.Change(ctx, audit.HookRevoke, bus.AuditEntry{
		User: hookUser.Key.NKey(), Room: id,
		Detail: hookAuditDetail(name, hookUser.Hook.Reads),
	}, func() (change.Result, error) {
		return l.Store.RevokeHook(ctx, id, name)
	})
}
