package change

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/transition"
)

// Bootstrap creates the first admin. It succeeds once in the life of a cluster, because its write requires that no user
// record has ever existed.
func (s *Store) Bootstrap(ctx context.Context, key bus.UserKey, handle bus.Handle) (Result, error) {
	return s.withRetry(ctx, key.Hex(), func(a *Attempt) (Result, error) {
		if a.State().LastUserSequence() != 0 {
			return Result{}, alreadyBootstrappedError()
		}

		reserved, err := a.reserveHandle(ctx, handle, key, false /* invited */)
		if err != nil {
			return Result{}, retryOnConflict(err) // there is no user yet, so the other writer is a Bootstrap too
		}

		res, err := a.writeAndConfirm(ctx, key.Hex(), a.newUser(key, handle, bus.Admin),
			writeCondition{filter: allUsersFilter}) // its expected sequence is 0, so no user record may exist
		if bus.CodeOf(err) == bus.Conflict {
			a.releaseHandle(ctx, reserved)
			return Result{}, alreadyBootstrappedError()
		}
		res.What = fmt.Sprintf("registered %s as the first admin, with the key %s", handle, key)
		return res, err
	})
}

func alreadyBootstrappedError() *bus.Error {
	return bus.E(bus.Conflict, "already bootstrapped: this cluster has, or had, users").WithHint("unibusctl user list")
}

func (a *Attempt) newUser(key bus.UserKey, handle bus.Handle, role bus.Role) record.User {
	return record.User{
		V: record.UserVersion, Key: key, Handle: handle, Role: role, Status: bus.Active,
		CreatedAt: a.timestamp(), CreatedBy: a.caller.Name,
	}
}

// AddUser registers key as a new user. It first reserves the username, which grants nothing. Then it writes the user
// record, on condition that no user record has changed since the check. If key was ever registered, it returns a
// bus.Conflict error and changes nothing. A non-admin user's access expires no later than that of the admin who adds
// them.
func (s *Store) AddUser(ctx context.Context, key bus.UserKey, handle bus.Handle, role bus.Role) (Result, error) {
	return s.addUser(ctx, key, handle, false /* invited */, role, func(_ access.State, u record.User) record.User { return u })
}

// addUser implements AddUser: it registers key under the username handle. prepare can add an expiry and grants to the
// new record, and may be called more than once. invited is true if the user has an invite for this username.
func (s *Store) addUser(
	ctx context.Context, key bus.UserKey, handle bus.Handle, invited bool, role bus.Role, prepare func(access.State, record.User) record.User,
) (Result, error) {
	expiryNote := ""
	res, err := s.register(ctx, func(a *Attempt) (record.User, error) {
		u := prepare(a.State(), a.newUser(key, handle, role))
		requested := u.ExpiresAt

		if u.Kind().HasHome() { // the grant has the expiry instead, so that a permanent owner can extend it
			return u, nil
		}

		// A temporary admin's own expiry caps the new user's.
		u.ExpiresAt = newUserExpiry(a.State(), a.caller, role, requested)
		if u.ExpiresAt != requested {
			expiryNote = fmt.Sprintf(", until %s like the admin who let them in", formatExpiry(u.ExpiresAt))
		}
		return u, nil
	}, key, handle, invited)

	res.What = fmt.Sprintf("added user %s as %s%s, with the key %s", handle, role, expiryNote, key)
	return res, err
}

// newUserExpiry returns the expiry to store for a new user whom caller creates. requested is nil for "never". A
// temporary admin must not create access that outlasts their own, and that is enforced in one of two ways:
//
//   - For an ordinary new user, the expiry is shortened here, without an error. If the caller expires on Friday, so
//     does the user at the latest. Rejecting it wouldn't help, because the call that adds a user has no way to ask for
//     an earlier expiry.
//   - For a new admin, the expiry is returned as it is. The caller's permission check then rejects it if it is too
//     late.
func newUserExpiry(state access.State, caller Caller, newUserRole bus.Role, requested *time.Time) *time.Time {
	callerKey, err := bus.ParseUserKey(caller.Name)
	if err != nil || newUserRole == bus.Admin { // err means that the caller is an operator, who never expires
		return requested
	}
	creator, _, _ := state.User(callerKey)
	return capExpiry(creator, requested)
}

// register reserves the username handle and writes the first user record of key. It calls buildRecord in each attempt,
// once the state is current. invited says that the user has an invite for that username.
func (s *Store) register(
	ctx context.Context, buildRecord func(*Attempt) (record.User, error), key bus.UserKey, handle bus.Handle, invited bool,
) (Result, error) {
	return s.withHandleReservation(ctx, key, func(a *Attempt, reserved *reservedHandle) (Result, error) {
		if err := requireUnregistered(a.State(), key); err != nil {
			return Result{}, err
		}

		// Reserve the name, unless an earlier attempt has. Do so before taking the write lock, so that others can write
		// meanwhile.
		if *reserved == (reservedHandle{}) {
			var err error
			if *reserved, err = a.reserveHandle(ctx, handle, key, invited); err != nil {
				return Result{}, err
			}
		}
		// Check again, against the state on which the write is based. The reservation is not enough, because another
		// caller may replace one whose user doesn't exist yet. Only cond, the compare-and-set over all user records,
		// prevents two calls from giving one name to two keys.
		state, cond := a.beginUserWrite(ctx)
		if err := requireUnregistered(state, key); err != nil {
			return Result{}, err
		}
		if err := checkHandleAvailable(state, a.caller, &handleClaim{handle: handle, key: key}); err != nil {
			return Result{}, err
		}

		user, err := buildRecord(a)
		if err != nil {
			return Result{}, err
		}
		if err := mayChangeUser(state, a.caller, record.User{}, user); err != nil {
			return Result{}, err
		}

		res, err := a.writeAndConfirm(ctx, key.Hex(), user, cond)
		return res, retryOnConflict(err)
	})
}

// withHandleReservation runs try like withRetry, for a user change that may reserve a username. try stores the
// reservation in reserved, which is undone if the change ends in a bus.Conflict error.
func (s *Store) withHandleReservation(
	ctx context.Context, key bus.UserKey, try func(a *Attempt, reserved *reservedHandle) (Result, error),
) (Result, error) {
	var reserved reservedHandle
	res, err := s.withRetry(ctx, key.Hex(), func(a *Attempt) (Result, error) { return try(a, &reserved) })
	if bus.CodeOf(err) == bus.Conflict {
		a := s.newAttempt()
		defer a.End()
		a.releaseHandle(ctx, reserved)
	}
	return res, err
}

// requireUnregistered returns an error if a key was ever registered.
func requireUnregistered(state access.State, key bus.UserKey) error {
	if key == bus.SystemKey() { // the nodes' notices in rooms would appear under that user's name
		return bus.E(bus.Invalid, "the key %s is reserved for the nodes", key)
	}

	u, _, known := state.User(key)
	if known {
		return bus.E(bus.Conflict, "already registered: %s is %s (%s, %s)", key, u.Handle, u.Role, u.Status).
			WithHint("unibusctl user show %s", u.Handle)
	}
	if state.Unreadable(key.Hex()) != nil {
		return bus.E(bus.Conflict, "already registered: %s", key)
	}
	return nil
}

// RevokeUser revokes one key permanently. It does not revoke keys that have replaced this one: see RevokePerson. The
// record stays.
func (s *Store) RevokeUser(ctx context.Context, key bus.UserKey) (Result, error) {
	return s.updateUser(ctx, key, "revoked", func(state access.State, u *record.User) (bool, error) { return markRevoked(state, u), nil })
}

// SuspendUser blocks a user's access until ResumeUser is called.
func (s *Store) SuspendUser(ctx context.Context, key bus.UserKey) (Result, error) {
	return s.updateUser(ctx, key, "suspended", func(state access.State, u *record.User) (bool, error) {
		if err := checkUserMutable(*u); err != nil {
			return false, err
		}

		// InterruptedAt records the gap in access, so that the user's earlier read tokens and invitations stay invalid.
		changed := u.Status != bus.Suspended
		if changed {
			u.InterruptedAt = timestampOf(state)
		}
		u.Status = bus.Suspended
		return changed, nil
	})
}

// ResumeUser ends a suspension.
func (s *Store) ResumeUser(ctx context.Context, key bus.UserKey) (Result, error) {
	res, err := s.updateUser(ctx, key, "active", func(_ access.State, u *record.User) (bool, error) {
		if err := checkUserMutable(*u); err != nil {
			return false, err
		}
		changed := u.Status != bus.Active
		u.Status = bus.Active
		return changed, nil
	})

	if username, isResumed := strings.CutPrefix(res.What, "active "); isResumed {
		res.What = "resumed " + username
	}
	return res, err
}

// timestampOf returns state.Now as records store it: in UTC, truncated to milliseconds.
func timestampOf(state access.State) *time.Time {
	return truncateTime(&state.Now)
}

// checkUserMutable returns an error if u's record may not be changed: u is a webhook, is revoked or replaced, or is the new
// key of an unfinished rotation.
func checkUserMutable(u record.User) error {
	switch {
	case !u.Kind().MayBeChanged():
		return hookNotAllowedError(u)
	case u.RotatedTo != nil:
		return bus.E(bus.Conflict, "the key of %s has already been replaced by %s", u.Handle, *u.RotatedTo).
			WithHint("unibusctl user show %s", u.Handle)
	case u.Status == bus.Revoked:
		return bus.E(bus.Conflict, "%s is revoked, which is final", u.Handle).
			WithHint("unibusctl user rotate %s --sign-pub KEY gives the handle to a new key", u.Handle)
	case u.Becomes != "":
		return bus.E(bus.Conflict, "a rotation of %s to the key %s is not finished", u.Handle, u.Key).
			WithHint("unibusctl user rotate %s --sign-pub %s finishes it", u.Rotates.NKey(), u.Key)
	}
	return nil
}

// PatchUser changes a user's settings, such as their username, role, expiry or quota, and closes the connections that
// are no longer allowed. If the user is renamed, the old username stays reserved for them.
func (s *Store) PatchUser(ctx context.Context, key bus.UserKey, patch bus.UserPatch) (Result, error) {
	if err := patch.Validate(s.core.now()); err != nil {
		return Result{}, err
	}

	// The callback runs again if it loses a race. If it ends in a conflict, the wrapper undoes the reservation that the
	// callback has stored in reserved.
	return s.withHandleReservation(ctx, key, func(a *Attempt, reserved *reservedHandle) (Result, error) {
		state, cond := a.beginUserWrite(ctx)
		oldUser, rev, ok := state.User(key)
		if !ok {
			return Result{}, state.UserNotFoundError(key)
		}
		if err := checkRevision(patch.Revision, rev, string(oldUser.Handle)); err != nil {
			return Result{}, err
		}
		newUser, err := patchedUser(state, a.caller, oldUser, patch)
		if err != nil {
			return Result{}, err
		}

		// Reserve a new username before writing the record, unless an earlier attempt has. The reservation alone grants
		// nothing.
		if newUser.Handle != oldUser.Handle && *reserved == (reservedHandle{}) {
			*reserved, err = a.reserveHandle(ctx, newUser.Handle, key, false /* invited */)
			if err != nil {
				return Result{}, err
			}
		}

		// Check that the caller may make the change, and write it. writeErr is handled at the end, because the summary
		// is needed even for a write that is stored but not confirmed.
		if err := a.checkUserChange(ctx, state, oldUser, newUser); err != nil {
			return Result{}, err
		}
		res, writeErr := a.writeAndConfirm(ctx, key.Hex(), newUser, cond)
		res.OldUser, res.NewUser = oldUser, newUser

		unlinksSSO := patch.NoAccount && oldUser.Account != nil
		res.Already = hasSameUserSettings(oldUser, newUser) && !unlinksSSO
		res.What = describeUserPatch(state, newUser, patch)
		if res.Already {
			res.What = fmt.Sprintf("already_so: %s already has these settings", newUser.Handle)
		}

		// Close the connections that are no longer allowed. If the key was already disabled, the records don't differ,
		// but this is a repeated request that must still confirm that the key's connections are closed.
		if patch.DisableKey && oldUser.KeyDisabled {
			return a.closeStaleConnections(ctx, res, retryOnConflict(writeErr), key)
		}
		return a.disconnectIfDenied(ctx, res, retryOnConflict(writeErr), oldUser, newUser)
	})
}

// patchedUser returns the record that results from applying patch to oldUser, or an error if that user can't have these
// settings. It doesn't check whether caller may grant what the new record gives.
func patchedUser(state access.State, caller Caller, oldUser record.User, patch bus.UserPatch) (record.User, error) {
	if err := checkUserMutable(oldUser); err != nil {
		return record.User{}, err
	}
	if err := checkRoleNotOverriddenByGroup(state, oldUser, patch); err != nil {
		return record.User{}, err
	}

	// The grants from single sign-on groups depend on the username and on the link to the identity provider, which
	// NoAccount removes, so recompute them if either changes.
	newUser := applyUserPatch(oldUser, patch, state)
	isRenamed := newUser.Handle != oldUser.Handle
	if patch.NoAccount || isRenamed {
		newUser = syncGroupGrants(state, newUser, caller.Name)
	}

	// Mark the tokens and workload logins that this change stops, so that a later change can't revive them.
	newUser = markEndedLogins(oldUser, newUser, state.Now)

	if err := checkDisabledKey(oldUser, newUser); err != nil {
		return record.User{}, err
	}
	if patch.Home != "" {
		if err := checkHandOver(state, oldUser, newUser); err != nil {
			return record.User{}, err
		}
	}
	if isRenamed {
		if err := checkRename(state, oldUser, newUser); err != nil {
			return record.User{}, err
		}
		if err := checkHandleAvailable(state, caller, &handleClaim{handle: newUser.Handle, key: oldUser.Key}); err != nil {
			return record.User{}, err
		}
	}
	return newUser, nil
}

// hasSameUserSettings reports whether a and b agree in the settings to which a bus.UserPatch can give a value.
func hasSameUserSettings(a, b record.User) bool {
	return a.Handle == b.Handle &&
		a.Role == b.Role &&
		sameTime(a.ExpiresAt, b.ExpiresAt) &&
		a.Budget == b.Budget && // the quota multiplier
		a.Machine == b.Machine &&
		a.DefaultAccount == b.DefaultAccount &&
		a.KeyDisabled == b.KeyDisabled &&
		a.Home == b.Home && a.IsDelegated(b.Home) == b.IsDelegated(b.Home)
}

// describeUserPatch returns the summary (Result.What) of a patch whose result is user, as in "updated user bob: member,
// no expiry, a machine".
func describeUserPatch(state access.State, user record.User, patch bus.UserPatch) string {
	role, _ := state.RoleOf(user)
	what := fmt.Sprintf("updated user %s: %s", user.Handle, role)
	if user.ExpiresAt == nil {
		what += ", no expiry"
	} else {
		what += " until " + formatExpiry(user.ExpiresAt)
	}

	switch {
	case patch.Machine != nil && user.Machine:
		what += ", a machine"
	case patch.Machine != nil:
		what += ", a person"
	}
	if patch.NoDefaultAccount {
		what += ", no default account"
	}
	if patch.DisableKey {
		what += ", key disabled"
	}
	if patch.Home != "" {
		what += ", home account " + string(patch.Home)
	}
	if patch.NoHome {
		what += ", no home account"
	}
	return what
}

// applyUserPatch returns a user's record with the changes of a patch.
func applyUserPatch(user record.User, patch bus.UserPatch, state access.State) record.User {
	// Unlink the user from single sign-on.
	if patch.NoAccount && user.Account != nil { // Account is the single sign-on identity
		if !patch.Expires { // go back from the SSO expiry to the one that an admin set, if any
			patch.Expires = true
			patch.ExpiresAt = user.Account.Until
		}
		user.Account = nil
	}

	if patch.Role != nil {
		// Record the time of a promotion, so that invites from an earlier term as admin stay invalid.
		if user.Role != bus.Admin && *patch.Role == bus.Admin {
			user.AdminSince = timestampOf(state)
		}
		user.Role = *patch.Role
	}

	if patch.Expires { // the patch sets the expiry; a nil ExpiresAt means never
		if user.ExpiredAt(state.Now) {
			user.InterruptedAt = timestampOf(state) // records the gap in access
		}
		user.ExpiresAt = truncateTime(patch.ExpiresAt)
		if user.Account != nil { // for a single sign-on user, signing in must not extend access beyond this expiry
			user = access.WithAdminExpiry(state, user, user.ExpiresAt)
		}
	}

	if patch.Budget != nil {
		user.Budget = *patch.Budget
	}
	if patch.Machine != nil {
		user.Machine = *patch.Machine
	}
	if patch.DisableKey {
		user.KeyDisabled = true
	}
	if patch.Home != "" {
		user.Home = patch.Home
		user.DefaultAccount = patch.Home
		user = transition.SetDelegated(user, patch.Home, true)
	}
	if patch.NoHome {
		user.Home = ""
	}
	if patch.NoDefaultAccount {
		user.DefaultAccount = ""
	}
	if patch.Handle != nil {
		user.Handle = *patch.Handle
	}
	return user
}

func sameTime(a, b *time.Time) bool {
	if a == nil || b == nil {
		return a == b
	}
	return a.Equal(*b)
}

func formatExpiry(t *time.Time) string {
	if t == nil {
		return "never"
	}
	return t.UTC().Format(time.RFC3339)
}

// SetEncryptionKey stores a user's public encryption key, with which others encrypt room keys for that user. newKey.N,
// the key's sequence number, must be higher than that of the previous key. Setting the current key again changes
// nothing.
func (s *Store) SetEncryptionKey(ctx context.Context, key bus.UserKey, newKey bus.EncryptionKey) (Result, error) {
	newKey.CreatedAt = newKey.CreatedAt.UTC()
	if err := newKey.Verify(key); err != nil {
		return Result{}, err
	}

	// The callback reports whether it changed the record.
	return s.updateUser(ctx, key, fmt.Sprintf("encryption_key_%d", newKey.N), func(_ access.State, u *record.User) (bool, error) {
		if err := checkUserMutable(*u); err != nil {
			return false, err
		}
		if old := u.EncryptionKey; old != nil && old.N >= newKey.N {
			if old.N == newKey.N && bytes.Equal(old.Public, newKey.Public) {
				return false, nil
			}
			return false, bus.E(bus.Conflict, "%s has encryption key %d; the next one must have a higher number", u.Handle, old.N)
		}
		u.EncryptionKey = &newKey
		return true, nil
	})
}

// updateUser applies edit to the record of the user with the given key, writes it, and closes the connections that are
// no longer allowed. edit reports whether it changed the record. An unchanged record is written too, so that a repeated
// request also waits until all services have confirmed it.
//
// outcome begins the summary in Result.What, as in "suspended bob", or "already_suspended bob" if nothing changed.
func (s *Store) updateUser(
	ctx context.Context, key bus.UserKey, outcome string, edit func(state access.State, u *record.User) (bool, error),
) (Result, error) {
	return s.withRetry(ctx, key.Hex(), func(a *Attempt) (Result, error) {
		state, cond := a.beginUserWrite(ctx)
		oldUser, _, ok := state.User(key)
		if !ok {
			return Result{}, state.UserNotFoundError(key)
		}

		newUser := oldUser
		changed, err := edit(state, &newUser)
		if err != nil {
			return Result{}, err
		}
		newUser = markEndedLogins(oldUser, newUser, state.Now) // tokens that stop working must stay ended after a later change
		if changed {
			if err := a.checkUserChange(ctx, state, oldUser, newUser); err != nil {
				return Result{}, err
			}
		}

		res, err := a.writeAndConfirm(ctx, key.Hex(), newUser, cond)
		res.OldUser, res.NewUser = oldUser, newUser
		res.Already = !changed
		res.What = fmt.Sprintf("%s %s", outcome, newUser.Handle)
		if !changed {
			res.What = "already_" + res.What
		}
		return a.disconnectIfDenied(ctx, res, retryOnConflict(err), oldUser, newUser)
	})
}

// disconnectIfDenied closes the user's stale connections if the user may no longer connect, or has lost a grant or
// login token compared with oldUser. res and err are the results of the change, which it returns with the outcome
// added.
func (a *Attempt) disconnectIfDenied(ctx context.Context, res Result, err error, oldUser, newUser record.User) (Result, error) {
	if mayConnect, _ := (&access.Access{User: newUser}).Admitted(a.now()); mayConnect && !hasLostLogin(oldUser, newUser, a.now()) {
		return res, err
	}
	return a.closeStaleConnections(ctx, res, err, newUser.Key)
}

// checkUserChange returns an error if changing oldUser to newUser would remove the last permanent admin, or grant more than
// the caller has. If the user becomes an active admin again, it also withdraws their earlier invites: see withdrawInvitesOf.
func (a *Attempt) checkUserChange(ctx context.Context, state access.State, oldUser, newUser record.User) error {
	if err := checkLastAdmin(state, oldUser, newUser); err != nil {
		return err
	}
	if err := mayChangeUser(state, a.caller, oldUser, newUser); err != nil {
		return err
	}

	// Only an active admin may invite, and cannotInviteReason is "" for one. The invites from an earlier term as admin
	// must not start working again.
	if cannotInviteReason(oldUser, state.Now) != "" && cannotInviteReason(newUser, state.Now) == "" {
		return a.withdrawInvitesOf(ctx, newUser.Key)
	}
	return nil
}

// mayChangeUser returns an error if changing oldUser to newUser would grant more access than caller has. oldUser is
// zero for a new user or key.
func mayChangeUser(state access.State, caller Caller, oldUser, newUser record.User) error {
	if isNewPerson := oldUser.Handle == "" && newUser.Rotates == nil; isNewPerson && newUser.Kind().HasHome() {
		return checkNewHomeUser(state, caller.Name, newUser)
	}
	if delegation, gainsAccess := access.UserDelegation(oldUser, newUser, caller.Key); gainsAccess {
		return access.MayDelegate(state, caller.Name, delegation)
	}
	return nil
}

// checkLastAdmin rejects a change from oldUser to newUser that would leave the cluster with no active admin without an
// expiry.
func checkLastAdmin(state access.State, oldUser, newUser record.User) error {
	if !isPermanentAdmin(state, oldUser) || isPermanentAdmin(state, newUser) {
		return nil
	}
	for u := range access.UsersWith(state, access.IsAdmin) {
		if u.Key != oldUser.Key && isPermanentAdmin(state, u.User) {
			return nil
		}
	}

	conflict := bus.E(bus.Conflict, "%s is the last active admin without an expiry, and cannot be %s", oldUser.Handle,
		describeAdminLoss(newUser))
	if newUser.Status == bus.Revoked {
		return conflict.WithHint("unibusctl user rotate %s --sign-pub KEY, if the key was stolen; otherwise make another admin first",
			oldUser.Handle)
	}
	return conflict.WithHint("unibusctl user add --handle NAME --sign-pub KEY --role admin")
}

// isPermanentAdmin reports whether u is an active admin without an expiry. During a key rotation, the new key is treated as
// active as soon as the old key is revoked.
func isPermanentAdmin(state access.State, u record.User) bool {
	if u.Role != bus.Admin || u.ExpiresAt != nil {
		return false
	}

	// u is the new key of an unfinished rotation, and Rotates is the old key. u counts once the old key's record names
	// it as the replacement.
	if u.Becomes == bus.Active {
		old, _, ok := state.User(*u.Rotates)
		return ok && old.RotatedTo != nil && *old.RotatedTo == u.Key
	}
	return u.Status == bus.Active
}

// describeAdminLoss says how newUser has stopped being a permanent admin. The phrase completes "cannot be ..." in an
// error.
func describeAdminLoss(newUser record.User) string {
	switch {
	case newUser.Status != bus.Active:
		return string(newUser.Status)
	case newUser.Role == bus.Auditor:
		return "made an auditor"
	case newUser.Role != bus.Admin:
		return "made a " + string(newUser.Role)
	}
	return "given an expiry"
}
