package admin

import (
	"context"
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
)

// DepartedUsers returns the revoked, suspended and expired users who may know a working credential, sorted by username.
// If user is not empty, it returns only that person, and does so even if they know nothing.
func (l *Live) DepartedUsers(_ context.Context, user string) ([]bus.DepartedUser, error) {
	state := l.View.State()
	if user == "" {
		return change.DepartedUsers(state), nil
	}

	u, _, err := state.Find(user)
	if err != nil {
		return nil, err
	}
	if departed, ok := change.Departed(state, u.Key); ok {
		return []bus.DepartedUser{departed}, nil
	}
	return []bus.DepartedUser{}, nil
}

// KeepSecrets stores the decision to leave in use the secrets that a user without access knows.
func (l *Live) KeepSecrets(ctx context.Context, user string) (bus.Change, error) {
	return l.changeLogins(ctx, audit.UserKeepSecrets, user, "" /* account */, "" /* detail */, func(k bus.UserKey) (change.Result, error) {
		return l.Store.KeepSecrets(ctx, l.View.State().Person(k).Key)
	})
}

// EndOldHookSecrets ends the secrets that renewals of a webhook have replaced. The newest one keeps working.
func (l *Live) EndOldHookSecrets(ctx context.Context, id bus.RoomID, name bus.HookName) (bus.Change, error) {
	hookUser, err := l.View.State().Hook(id, name)
	if err != nil {
		return bus.Change{}, err
	}

	entry := bus.AuditEntry{User: hookUser.Key.NKey(), Room: id, Detail: hookAuditDetail(name, hookUser.Hook.Reads)}
	return l.Change(ctx, audit.HookEndOldSecret, entry, func() (change.Result, error) { return l.Store.EndOldHookSecrets(ctx, id, name) })
}

// RotateLoginToken creates the successor of a login token, and sets the time at which the old token expires.
func (l *Live) RotateLoginToken(ctx context.Context, id string, request bus.TokenRotation) (bus.RotatedToken, error) {
	if err := request.Validate(id); err != nil {
		return bus.RotatedToken{}, err
	}
	holder, old, err := l.findToken(id)
	if err != nil {
		return bus.RotatedToken{}, err
	}

	if request.Secret == "" {
		request.Secret = bus.NewSuccessorToken(id)
	}
	successorID, _ := bus.LoginTokenID(request.Secret)
	detail := fmt.Sprintf("token %s, successor %s", id, successorID)
	if old.Account != "" {
		detail += ", for account " + string(old.Account)
	}

	var written record.User
	result, err := l.changeLogins(ctx, audit.TokenRotate, holder.Key.NKey(), old.Account, detail, func(k bus.UserKey) (change.Result, error) {
		res, err := l.Store.RotateLoginToken(ctx, k, id, request)
		written = res.NewUser
		return res, err
	})
	if err != nil {
		return bus.RotatedToken{}, err
	}

	// An old token that has ended may have been dropped from the record, to make room for its successor.
	if stored, exists := written.LoginToken(id); exists {
		old = stored
	} else {
		old.Ended = bus.TokenExpired
	}
	successor, _ := written.LoginToken(successorID)
	now := l.View.State().Now
	return bus.RotatedToken{
		Token: bus.LoginTokenCreated{LoginTokenInfo: access.TokenInfo(written, successor, now), Token: request.Secret},
		Old:   access.TokenInfo(written, old, now), Change: result,
	}, nil
}
