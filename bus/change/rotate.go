package change

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

// RotateUser gives a user's name, role and rooms to newKey, and revokes oldKey. The old key may be revoked already, for
// example after a theft.
//
// Each step is a compare-and-set. After an interruption the same call, or Reconcile, continues with the next step:
//
//  1. Write the new key's record as suspended. This grants nothing, but reserves the key. A later call writes it again,
//     because the old key may have changed meanwhile.
//  2. Write the new key's memberships. They grant nothing, because the user is suspended.
//  3. Write the old key's record as revoked, with the new key as its successor. From here on the user has no access
//     until step 4.
//  4. Write the new key's record with the former status of the old key.
//  5. Write the old key's memberships as removed. This only cleans up.
//
// An admin, even the last one, lacks access only between steps 3 and 4.
func (s *Store) RotateUser(ctx context.Context, oldKey, newKey bus.UserKey) (Result, error) {
	return s.RotateUserWithAdmissions(ctx, oldKey, newKey, nil)
}

// RotateUserWithAdmissions is like RotateUser, but also stores an admission for each encrypted room in admissions. An
// admission is the old key's request that the room's owners share the room key with the new key.
func (s *Store) RotateUserWithAdmissions(ctx context.Context, oldKey, newKey bus.UserKey, admissions map[bus.RoomID][]byte) (Result, error) {
	if oldKey == newKey {
		return Result{}, bus.E(bus.Invalid, "the new key must differ from the old one")
	}

	return s.withRetry(ctx, oldKey.Hex(), func(a *Attempt) (Result, error) {
		// Prepare the new key, which has no access yet.
		initialState := a.State()
		wasFinished, err := a.registerNewKey(ctx, oldKey, newKey)
		if err != nil {
			return Result{}, a.unfinishedRotationError(oldKey, err)
		}
		summary := fmt.Sprintf("rotated %s from %s to %s", a.State().NameOf(newKey), oldKey, newKey)
		copied, err := a.copyMemberships(ctx, oldKey, newKey, admissions)
		if err != nil {
			return Result{What: summary}, a.unfinishedRotationError(oldKey, err)
		}

		// Revoke the old key. Then copy again, because somebody may have removed the user from a room just before that.
		revocation, err := a.revokeOldKey(ctx, oldKey, newKey, initialState)
		if err != nil {
			return Result{What: summary}, err
		}
		if _, err := a.copyMemberships(ctx, oldKey, newKey, admissions); err != nil {
			return Result{What: summary}, err
		}

		// Activate the new key, and close the old key's connections.
		res, err := a.finishRotation(ctx, oldKey, newKey)
		res.Closed = revocation.Closed // the number of connections that the revocation closed
		res.Already = wasFinished && copied == 0
		res.What = summary
		if res.Already { // a repeated call that had nothing left to do
			res.What = "already_" + res.What
		}
		return a.closeStaleConnections(ctx, res, err, oldKey)
	})
}

// unfinishedRotationError adjusts an error from the early steps of a key rotation. An *Unproven error normally means
// that a change is stored and only awaits confirmation. But until oldKey is revoked (step 3 of RotateUser), that key is
// still valid, and Reconcile would not finish the rotation. So the error becomes bus.Unavailable, which tells the
// caller to repeat the command. Other errors are returned unchanged.
func (a *Attempt) unfinishedRotationError(oldKey bus.UserKey, err error) error {
	unconfirmed := new(Unproven)
	if old, _, _ := a.State().User(oldKey); old.RotatedTo != nil || !errors.As(err, &unconfirmed) {
		return err
	}
	return bus.E(bus.Unavailable, "the key rotation has started, but the old key isn't revoked yet: still waiting for %s",
		unconfirmed.Waiting[0].Instance).
		WithHint("repeat the command")
}

// registerNewKey starts a key rotation by writing a suspended user record for newKey (step 1 of RotateUser). already
// reports whether the rotation had been completed before.
func (a *Attempt) registerNewKey(ctx context.Context, oldKey, newKey bus.UserKey) (already bool, err error) {
	state, cond := a.beginUserWrite(ctx)
	oldUser, _, ok := state.User(oldKey)
	if !ok {
		return false, state.UserNotFoundError(oldKey)
	}
	if oldUser.RotatedTo != nil && *oldUser.RotatedTo != newKey {
		return false, bus.E(bus.Conflict, "the key of %s has already been replaced by %s", oldUser.Handle, *oldUser.RotatedTo).
			WithHint("unibusctl user rotate %s --sign-pub KEY", *oldUser.RotatedTo)
	}

	// The new key must be unused, unless an earlier call for this rotation has registered it. A new key's Rotates names
	// the key that it replaces, and an old key's RotatedTo names its successor.
	if existing, _, ok := state.User(newKey); ok && existing.Rotates != nil && *existing.Rotates == oldKey {
		if existing.Status == bus.Revoked {
			return false, successorRevokedError(newKey)
		}

		// Keep the record if the rotation is complete, or has already revoked the old key. Becomes is the status that
		// the new key will get, and is empty once it has.
		if existing.Becomes == "" || oldUser.RotatedTo != nil {
			return existing.Becomes == "", nil
		}
	} else if state.Unreadable(newKey.Hex()) != nil {
		return false, state.UserNotFoundError(newKey) // this reports that the record is unreadable
	} else if err := requireUnregistered(state, newKey); err != nil {
		return false, err
	}

	// A webhook's key can't be rotated, nor can the new key of an unfinished rotation. checkUserMutable supplies the
	// error.
	if oldUser.Becomes != "" || !oldUser.Kind().MayBeChanged() {
		return false, checkUserMutable(oldUser)
	}

	newUser := successorRecord(oldUser, newKey, a.caller.Name, a.timestamp())
	if a.caller.Key == oldKey {
		err = checkSelfRotationLimit(state, oldUser)
	} else { // another caller may hold the new key, and so must be allowed to grant all that the user has
		err = mayChangeUser(state, a.caller, bus.User{}, newUser)
	}
	if err != nil {
		return false, err
	}

	_, err = a.writeAndConfirm(ctx, newKey.Hex(), newUser, cond)
	return false, retryOnConflict(err)
}

// successorRecord returns the initial user record for newKey, which replaces oldUser's key in a rotation. It copies all
// of oldUser, so that fields added in the future carry over unless they are cleared here.
func successorRecord(oldUser bus.User, newKey bus.UserKey, createdBy string, now time.Time) bus.User {
	next := markEndedWorkloads(oldUser, oldUser, now) // the new key must not revive workload logins that ended under the old key
	next.Key = newKey
	next.CreatedAt = now
	next.CreatedBy = createdBy
	next.EncryptionKey = nil
	next.RevokedAt = nil
	next.RotatedTo = nil
	next.Tokens = nil // a thief of the old key may have created them

	// If someone else rotates the key, the new one is usable for logins. If the user does, a disabled key stays
	// disabled, so that its holder can't get a working one.
	if createdBy != oldUser.Key.NKey() {
		next.KeyDisabled = false
	}

	// The new key stays suspended until the rotation finishes, and then gets the status in Becomes.
	next.Status = bus.Suspended
	next.Rotates = &oldUser.Key
	next.Becomes = bus.Active
	if oldUser.Status == bus.Suspended {
		next.Becomes = bus.Suspended // a suspended user stays suspended with the new key
	}
	// If the old key is already revoked, make sure that the new one is dated after that, even if clocks differ. Only
	// the order of these two times shows that the revocation came first.
	if oldUser.RevokedAt != nil && !oldUser.RevokedAt.Before(now) {
		next.CreatedAt = oldUser.RevokedAt.Add(time.Millisecond)
	}
	return next
}

// movedMembership returns a copy of m for the user's new key. Like successorRecord, it copies the whole record. It
// replaces the admission to an encrypted room, because an admission is valid for only one key.
func movedMembership(m bus.Membership, newKey bus.UserKey, admission []byte) bus.Membership {
	m.User = newKey
	m.Admission = admission
	return m
}

// copyMemberships copies a user's memberships from oldKey to newKey (step 2 of RotateUser), and returns the number of
// records that it wrote. admissions has the new key's admissions to encrypted rooms.
//
// Once the old key is revoked, changes made directly to the new key's memberships are preserved. Until the new key is
// active, later changes to the old key's memberships are still copied, because revokeOldKey may have missed them.
func (a *Attempt) copyMemberships(
	ctx context.Context, oldKey, newKey bus.UserKey, admissions map[bus.RoomID][]byte,
) (written int, err error) {
	if u, _, _ := a.State().User(newKey); u.IsReclaimed() { // a rebuilt host gets only the rooms of its invite
		return 0, nil
	}
	// mustKeepTarget reports whether the new key's membership (the target) must not be overwritten from the old key's
	// (the source). It can be only once the old key is revoked. Then the target stays if it is newer than the source,
	// or if the rotation has finished (Becomes is empty). A concurrent call may have finished it, and its last step
	// removes the old key's memberships.
	mustKeepTarget := func(state access.State, sourceRev, targetRev uint64) bool {
		oldUser, _, _ := state.User(oldKey)
		newUser, _, _ := state.User(newKey)
		return oldUser.RotatedTo != nil && (newUser.Becomes == "" || targetRev > sourceRev)
	}
	isLive := func(m bus.Membership) bool { return m.Status == bus.Present || m.Status == bus.Invited }

	// Remove the new key from the rooms that the old key has lost since an earlier attempt.
	for _, m := range a.State().MembershipsOf(newKey) {
		state, cond := a.beginMembershipWrite(ctx, m.Room, newKey)
		target, targetRev, _ := state.Membership(m.Room, newKey)
		source, sourceRev, _ := state.Membership(m.Room, oldKey)
		if !isLive(target) || isLive(source) || mustKeepTarget(state, sourceRev, targetRev) {
			continue
		}
		if err := a.endMembership(ctx, state, m.Room, newKey, cond); err != nil {
			return written, err
		}
		written++
	}

	// Copy the old key's memberships and invitations.
	for _, m := range a.State().MembershipsOf(oldKey) {
		// Access that was approved automatically through another room must be requested again, so take the membership
		// as it will be after its expiry.
		if m.Through != "" && m.ExpiresAt != nil {
			m.Membership = m.At(*m.ExpiresAt)
		}
		room, _, _ := a.State().Room(m.Room)
		if !isLive(m.Membership) || room.Purged { // an archived room stays readable for its last members, unless it was purged
			continue
		}

		state, cond := a.beginMembershipWrite(ctx, m.Room, newKey)
		target, targetRev, ok := state.Membership(m.Room, newKey)
		updated := movedMembership(m.Membership, newKey, admissions[m.Room])
		if updated.Admission == nil && isLive(target) { // keep a stored admission, because Reconcile passes none
			updated.Admission = target.Admission
		}
		if mustKeepTarget(state, m.Revision, targetRev) || (ok && reflect.DeepEqual(target, updated)) {
			continue
		}

		// The limit on topic patterns isn't checked, because a copy adds no patterns.
		if _, err := a.writeMembership(ctx, updated, cond); err != nil {
			return written, err
		}
		written++
	}

	return written, nil
}

// revokeOldKey revokes oldKey, and records newKey as its successor (step 3 of RotateUser). initialState is the state at
// the start of the rotation. If the old key's record or memberships have changed since, it returns errRaced to restart
// the rotation, which could otherwise restore permissions that were removed meanwhile.
func (a *Attempt) revokeOldKey(ctx context.Context, oldKey, newKey bus.UserKey, initialState access.State) (Result, error) {
	// The write succeeds only if no user record at all has changed since. So nobody can revoke the new key meanwhile,
	// which may belong to the last admin.
	state, cond := a.beginUserWrite(ctx)
	oldUser, rev, ok := state.User(oldKey)
	if !ok {
		return Result{}, state.UserNotFoundError(oldKey)
	}
	if u, _, ok := state.User(newKey); !ok || u.Status == bus.Revoked {
		return Result{}, successorRevokedError(newKey)
	}

	// Restart if the old key has changed during this rotation, or was rotated to another key. If an earlier attempt has
	// already rotated it to newKey, carry on.
	_, initialRev, _ := initialState.User(oldKey)
	isUnchanged := rev == initialRev && state.NewestMembership(oldKey) == initialState.NewestMembership(oldKey)
	if (oldUser.RotatedTo == nil && !isUnchanged) || (oldUser.RotatedTo != nil && *oldUser.RotatedTo != newKey) {
		return Result{}, errRaced
	}

	if oldUser.Status != bus.Revoked {
		oldUser.Status = bus.Revoked
		oldUser.RevokedAt = timestampOf(state)
	}
	oldUser.RotatedTo = &newKey
	// Write the record even if an earlier attempt has already done so, because that gets it confirmed by all services
	// again.
	res, err := a.writeAndConfirm(ctx, oldKey.Hex(), oldUser, cond)
	return res, retryOnConflict(err)
}

// finishRotation activates the new key and removes the old key's memberships (steps 4 and 5 of RotateUser). Reconcile also
// runs it for rotations that were interrupted after the old key was revoked.
func (a *Attempt) finishRotation(ctx context.Context, oldKey, newKey bus.UserKey) (Result, error) {
	state, cond := a.beginUserWrite(ctx)
	newUser, _, ok := state.User(newKey)
	if !ok {
		return Result{}, state.UserNotFoundError(newKey)
	}
	if newUser.Status == bus.Revoked {
		return Result{}, successorRevokedError(newKey)
	}

	// Becomes holds the status that the new key is to get. It is empty if an earlier call has activated the key.
	if newUser.Becomes != "" {
		newUser.Status = newUser.Becomes
		newUser.Becomes = ""
	}
	res, err := a.writeAndConfirm(ctx, newKey.Hex(), newUser, cond)
	if err != nil {
		return res, retryOnConflict(err)
	}

	for _, m := range a.State().MembershipsOf(oldKey) {
		if m.Status != bus.Present {
			continue
		}
		state, cond := a.beginMembershipWrite(ctx, m.Room, oldKey)
		if err := a.endMembership(ctx, state, m.Room, oldKey, cond); err != nil {
			return res, err
		}
	}
	return res, nil
}

// endMembership marks k's membership in room id as removed. It closes no connections, so k must be a key that has no access.
func (a *Attempt) endMembership(
	ctx context.Context, state access.State, id bus.RoomID, k bus.UserKey, cond writeCondition,
) error {
	m, _, _ := state.Membership(id, k)
	_, err := a.writeAndConfirm(ctx, access.MemberKey(id, k), transitionsBy(a.caller, state).Retire(m), cond)
	return retryOnConflict(err)
}

func successorRevokedError(to bus.UserKey) *bus.Error {
	return bus.E(bus.Conflict, "the new key %s is revoked, so it can't be used as a replacement", to)
}

// Reconcile finishes the key rotations that were interrupted after the old key was revoked. It grants no access beyond what an
// earlier RotateUser call decided, so it may run on any node, at any time, and repeatedly.
func (s *Store) Reconcile(ctx context.Context) error {
	if err := s.core.barrier(ctx); err != nil {
		return err
	}

	for _, old := range s.core.State().InterruptedRotations() {
		if _, err := s.RotateUser(ctx, old.Key, *old.RotatedTo); err != nil {
			return err
		}
		s.core.log.Warn("interrupted rotation finished", "from", old.Key, "to", *old.RotatedTo)
	}

	// Also clean up after hosts that began to replace an absent host, and never finished.
	return s.revokeAbandonedReclaims(ctx)
}
