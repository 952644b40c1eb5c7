package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/change"
)

// defaultPageSize is the number of entries in a page if the query has no limit.
const defaultPageSize = 100

// paginate returns the page of a sorted list that follows cursor, and the cursor for the next page, which is empty at
// the end. A cursor is the name of a page's last entry. The list must be sorted by names that never change. An entry
// that exists throughout is then on exactly one page, even if others are added or removed between two pages.
func paginate[T any](sorted []T, limit int, cursor string, name func(T) string) (page []T, next string) {
	start := 0
	if cursor != "" {
		start, _ = slices.BinarySearchFunc(sorted, cursor, func(t T, s string) int { return strings.Compare(name(t), s) })
		if start < len(sorted) && name(sorted[start]) == cursor {
			start++
		}
	}

	sorted = sorted[start:]
	limit = cmp.Or(limit, defaultPageSize)
	if len(sorted) <= limit {
		return sorted, ""
	}
	return sorted[:limit], name(sorted[limit-1])
}

var errInvalidCursor = bus.E(bus.Invalid, "the \"after\" parameter isn't a valid page cursor")

// User returns one user with their rooms.
func (l *Live) User(_ context.Context, user string) (bus.UserDetail, error) {
	u, _, err := l.View.State().Find(user)
	if err != nil {
		return bus.UserDetail{}, err
	}
	return access.UserDetail(l.View.State(), u.Key)
}

// Access explains what a user may do on NATS, and why.
func (l *Live) Access(_ context.Context, user string) (bus.AccessInfo, error) {
	u, _, err := l.View.State().Find(user)
	if err != nil {
		return bus.AccessInfo{}, err
	}
	return access.Explain(l.View.State(), u.Key)
}

// Bootstrap creates the first admin. Without it nobody could use the API.
func (l *Live) Bootstrap(ctx context.Context, key bus.UserKey, handle bus.Handle) (bus.Change, error) {
	return l.Change(ctx, audit.UserBootstrap, bus.AuditEntry{User: key.NKey(), Detail: "handle " + string(handle)},
		func() (change.Result, error) {
			return l.Store.Bootstrap(ctx, key, handle)
		})
}

// AddUser registers key as a new user with the given handle and role.
func (l *Live) AddUser(ctx context.Context, key bus.UserKey, handle bus.Handle, role bus.Role) (bus.Change, error) {
	return l.Change(ctx, audit.UserAdd, bus.AuditEntry{
		User:   key.NKey(),
		Detail: fmt.Sprintf("handle %s role %s", handle, role),
	}, func() (change.Result, error) {
		return l.Store.AddUser(ctx, key, handle, role)
	})
}

// changeUser resolves user, a username or key, calls do with the user's key, and records the change in the audit log.
func (l *Live) changeUser(
	ctx context.Context, action, user, detail string, do func(bus.UserKey) (change.Result, error),
) (bus.Change, error) {
	u, _, err := l.View.State().Find(user)
	if err != nil {
		return bus.Change{}, err
	}
	return l.Change(ctx, action, bus.AuditEntry{User: u.Key.NKey(), Detail: detail},
		func() (change.Result, error) { return do(u.Key) })
}

// PatchUser changes a user's settings, such as their username, role, expiry or quota.
func (l *Live) PatchUser(ctx context.Context, user string, patch bus.UserPatch) (bus.Change, error) {
	// Anybody can type a username. The key shows that the admin has checked who holds it, which may be an owner.
	if _, err := bus.ParseUserKey(user); err != nil && patch.NoHome {
		return bus.Change{}, bus.E(bus.Invalid, "to release a user from their home account, specify their public key rather than the username").
			WithHint("ask them for their key, and compare it with: unibusctl user show %s", user)
	}

	// Describe the patch for the audit log.
	var words []string
	if patch.Handle != nil {
		words = append(words, "handle", string(*patch.Handle))
	}
	// access.Violations searches the stored entries for "role admin" and "expiry".
	if patch.Role != nil {
		words = append(words, "role", string(*patch.Role))
	}
	switch {
	case patch.Expires && patch.ExpiresAt == nil:
		words = append(words, "expiry never")
	case patch.Expires:
		words = append(words, "expiry", patch.ExpiresAt.UTC().Format(time.RFC3339))
	}
	if patch.Machine != nil {
		words = append(words, "machine", strconv.FormatBool(*patch.Machine))
	}
	if patch.NoAccount {
		words = append(words, "no account")
	}
	if patch.NoDefaultAccount {
		words = append(words, "no default account")
	}
	if patch.DisableKey {
		words = append(words, "key disabled")
	}
	if patch.Home != "" {
		words = append(words, fmt.Sprintf("home %.32s", patch.Home))
	}
	if patch.NoHome {
		words = append(words, "no home")
	}

	return l.changeUser(ctx, audit.UserSet, user, strings.Join(words, " "), func(k bus.UserKey) (change.Result, error) {
		return l.Store.PatchUser(ctx, k, patch)
	})
}

// RevokeUser permanently revokes a user and, unless onlyThisKey is true, the keys that they have rotated to. See [Admin] for
// details.
func (l *Live) RevokeUser(ctx context.Context, user string, onlyThisKey bool) (bus.Change, error) {
	detail := ""
	revoke := func(bus.UserKey) (change.Result, error) { return l.Store.RevokePerson(ctx, user) }
	if onlyThisKey {
		if _, err := bus.ParseUserKey(user); err != nil {
			return bus.Change{}, bus.E(bus.Invalid, "to revoke a single key, specify the public key rather than the username").
				WithHint("unibusctl user show %s", user)
		}
		detail = "only this key"
		revoke = func(k bus.UserKey) (change.Result, error) { return l.Store.RevokeUser(ctx, k) }
	}

	return l.changeUser(ctx, audit.UserRevoke, user, detail, revoke)
}

// SuspendUser takes a user's access away until ResumeUser.
func (l *Live) SuspendUser(ctx context.Context, user string) (bus.Change, error) {
	return l.changeUser(ctx, audit.UserSuspend, user, "", func(k bus.UserKey) (change.Result, error) {
		return l.Store.SuspendUser(ctx, k)
	})
}

// ResumeUser ends a suspension.
func (l *Live) ResumeUser(ctx context.Context, user string) (bus.Change, error) {
	return l.changeUser(ctx, audit.UserResume, user, "",
		func(k bus.UserKey) (change.Result, error) { return l.Store.ResumeUser(ctx, k) })
}

// RotateUser gives a user's username, role and rooms to a new key, and revokes the old one. After an interruption, a
// repeated call continues.
func (l *Live) RotateUser(ctx context.Context, user string, to bus.UserKey) (bus.Change, error) {
	return l.changeUser(ctx, audit.UserRotate, user, "to "+to.NKey(), func(k bus.UserKey) (change.Result, error) {
		return l.Store.RotateUser(ctx, k, to)
	})
}

// Connections lists the open connections of users.
func (l *Live) Connections(ctx context.Context, q bus.ConnectionQuery) (bus.ConnectionList, error) {
	return l.ConnectionsCovering(ctx, q, nil)
}

// ConnectionsCovering is like Connections, but may omit those outside scope: see change.Store.ConnectionsCovering.
func (l *Live) ConnectionsCovering(ctx context.Context, q bus.ConnectionQuery, scope *change.ConnectionScope) (bus.ConnectionList, error) {
	list, err := l.Store.ConnectionsCovering(ctx, q, scope)
	// An empty list for a misspelt account would look like proof that it has no connections.
	isConfirmedEmpty := err == nil && len(list.Connections)+len(list.Missing) == 0
	if isConfirmedEmpty && q.Account != "" && l.mayKnowOfAccount(l.View.State(), q.Account) {
		return list, l.checkAccountExists(ctx, q.Account)
	}
	return list, err
}

// Kick closes a user's connections. A non-empty server restricts it to that server, and a non-zero cid to one
// connection. The user may reconnect immediately.
func (l *Live) Kick(ctx context.Context, user, server string, cid uint64) (bus.Change, error) {
	return l.changeUser(ctx, audit.ConnectionKick, user, describeKick(server, cid), func(k bus.UserKey) (change.Result, error) {
		return l.Store.Kick(ctx, k, server, cid)
	})
}

// KickInAccount is like Kick, but closes only connections to one application account.
func (l *Live) KickInAccount(ctx context.Context, account bus.AppAccount, user, server string, cid uint64) (bus.Change, error) {
	return l.changeLogins(ctx, audit.ConnectionKick, user, account, describeKick(server, cid), func(k bus.UserKey) (change.Result, error) {
		return l.Store.KickInAccount(ctx, account, k, server, cid)
	})
}

func describeKick(server string, cid uint64) string {
	if cid == 0 {
		return server
	}
	return server + "/" + strconv.FormatUint(cid, 10)
}

// CreateInvite creates an invite. Its token is returned only once.
func (l *Live) CreateInvite(ctx context.Context, invite bus.NewInvite) (created bus.InviteCreated, err error) {
	invite.Accounts = bus.AccountsWithDefaults(invite.Accounts)
	invite.Home = change.InviteHome(l.View.State(), l.caller.Name, invite)

	entry := bus.AuditEntry{Account: invite.Home, Detail: describeInvite(invite)}
	_, err = l.Record(ctx, audit.InviteCreate, entry, func() (bus.Change, error) {
		result := bus.Change{Verified: true} // an invite needs no confirmation
		err := l.checkInvitedAccounts(ctx, invite)
		if err != nil {
			return result, err
		}
		created, err = l.Store.CreateInvite(ctx, invite)
		result.Revision = created.Revision
		return result, err
	})
	return created, l.withHintForCaller(err, invite.Home)
}

// describeInvite returns the settings of an invite for the audit log.
func describeInvite(invite bus.NewInvite) string {
	detail := "role " + string(invite.Role)
	if invite.Handle != "" {
		detail += " handle " + string(invite.Handle)
	}
	if invite.Reusable != nil {
		detail += " " + describeReuse(invite)
	}
	for _, a := range invite.Accounts {
		detail += fmt.Sprintf(" account %.32s:%.16s", a.Account, a.Mode)
		if a.Mode == bus.AccountPatterns {
			detail += " (" + a.String() + ")"
		}
	}
	return detail
}

// Invites lists the invites whose records still exist, newest first.
func (l *Live) Invites(ctx context.Context) ([]bus.InviteInfo, error) { return l.Store.Invites(ctx) }

// AccountInvites lists the invites whose home is account, newest first.
func (l *Live) AccountInvites(ctx context.Context, account bus.AppAccount) ([]bus.InviteInfo, error) {
	return l.Store.AccountInvites(ctx, account)
}

// WithdrawInvite invalidates an open invite. already reports that it was withdrawn before.
func (l *Live) WithdrawInvite(ctx context.Context, id string) (info bus.InviteInfo, already bool, err error) {
	home, _ := l.Store.HomeOfInvite(ctx, id) // if the invite can't be read, the withdrawal reports that
	c, err := l.Record(ctx, audit.InviteWithdraw, bus.AuditEntry{Account: home, Detail: "invite " + id}, func() (bus.Change, error) {
		var already bool
		var err error
		info, already, err = l.Store.WithdrawInvite(ctx, id)
		return bus.Change{Revision: info.Revision, Already: already, Verified: true}, err // Verified: an invite needs no confirmation
	})
	return info, c.Already, l.withHintForCaller(err, home)
}

// FormerNames returns the previous usernames of renamed users, which stay reserved for them.
func (l *Live) FormerNames(ctx context.Context) ([]bus.FormerName, error) {
	return l.Store.FormerNames(ctx)
}
