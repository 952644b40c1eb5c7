package change

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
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
		name := a.State().NameOf(newKey)
		summary := fmt.Sprintf("gave %s the new key %s, and revoked the old key %s", name, newKey, oldKey)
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
			res.What = fmt.Sprintf("already_rotated: %s already has the new key %s, in place of %s", name, newKey, oldKey)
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

// registerNewKey is the first step of replacing a user's key. It writes a suspended user record for newKey. It can be
// repeated, and already reports whether the whole rotation had been completed before.
//
// Three fields track a rotation. The new key's record has Rotates, which names the old key, and until the rotation is
// complete it has Becomes, its future status. The old key's record gets RotatedTo, which names the new key, when the
// old key is revoked.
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

	// The new key must be unused, unless an earlier attempt at this same rotation has registered it.
	if earlierAttempt, _, ok := state.User(newKey); ok && earlierAttempt.Rotates != nil && *earlierAttempt.Rotates == oldKey {
		if earlierAttempt.Status == bus.Revoked {
			return false, successorRevokedError(newKey)
		}

		// If that attempt got as far as revoking the old key, or finished, leave its record alone. Otherwise go on, and
		// rewrite the record from the old key's current one.
		if earlierAttempt.Becomes == "" || oldUser.RotatedTo != nil {
			return earlierAttempt.Becomes == "", nil
		}
	} else if state.Unreadable(newKey.Hex()) != nil {
		return false, state.UserNotFoundError(newKey) // for an unreadable record, this returns an error that says so
	} else if err := requireUnregistered(state, newKey); err != nil {
		return false, err
	}

	// A webhook's key can't be rotated, nor can a key that is itself still waiting for a rotation to finish.
	if oldUser.Becomes != "" || !oldUser.Kind().MayBeChanged() {
		return false, checkUserMutable(oldUser) // returns the error for whichever of the two applies
	}

	newUser := successorRecord(oldUser, newKey, a.caller.Name, a.timestamp())
	if a.caller.Key == oldKey {
		err = checkSelfRotationLimit(state, oldUser)
	} else {
		// Another caller may keep a copy of the new key. So check them as if they were creating this user from nothing
		// (the zero User), with all of its access.
		err = mayChangeUser(state, a.caller, record.User{}, newUser)
	}
	if err != nil {
		return false, err
	}

	_, err = a.writeAndConfirm(ctx, newKey.Hex(), newUser, cond)
	return false, retryOnConflict(err)
}

// successorRecord returns the initial user record for newKey, which replaces oldUser's key in a rotation. It copies all
// of oldUser, so that fields added in the future carry over unless they are cleared here.
func successorRecord(oldUser record.User, newKey bus.UserKey, createdBy string, now time.Time) record.User {
	// Start with a copy of oldUser in which the workload logins that have stopped working are marked as ended, so that
	// the new key doesn't revive them. The function compares a record before and after a change, and here both are the
	// same.
	next := markEndedWorkloads(oldUser, oldUser, now)
	next.Key = newKey
	next.CreatedAt = now
	next.CreatedBy = createdBy
	next.EncryptionKey = nil
	next.RevokedAt = nil
	next.RotatedTo = nil
	next.SecretsKeptAt, next.KeptSecrets = nil, nil
	next.Tokens = nil // a thief of the old key may have created them

	// KeyDisabled forbids logging in with the key. A user must not escape that by rotating their own key, so it is
	// lifted only if somebody else makes the rotation.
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
	// A key that was revoked before its replacement may have been stolen, so the invitations and tokens made with it
	// stay void. That case is recognized by RevokedAt being before the new key's CreatedAt. Make sure that it is, even
	// if clocks differ.
	if oldUser.RevokedAt != nil && !oldUser.RevokedAt.Before(now) {
		next.CreatedAt = oldUser.RevokedAt.Add(time.Millisecond)
	}
	return next
}

// movedMembership returns a copy of m for the user's new key. Like successorRecord, it copies the whole record. It
// replaces the admission to an encrypted room, because an admission is valid for only one key.
func movedMembership(m record.Membership, newKey bus.UserKey, admission []byte) record.Membership {
	m.User = newKey
	m.Admission = admission
	return m
}

// copyMemberships is the step of a key rotation that makes newKey's room memberships match oldKey's. It can be
// repeated, and returns the number of records that it wrote. admissions has, for each encrypted room, the old key's
// request that the room's owners share the room key with the new key.
func (a *Attempt) copyMemberships(
	ctx context.Context, oldKey, newKey bus.UserKey, admissions map[bus.RoomID][]byte,
) (written int, err error) {
	if u, _, _ := a.State().User(newKey); u.IsReclaimed() { // a rebuilt host gets only the rooms of its invite
		return 0, nil
	}

	ended, err := a.endLostMemberships(ctx, oldKey, newKey)
	if err != nil {
		return ended, err
	}
	copied, err := a.copyLiveMemberships(ctx, oldKey, newKey, admissions)
	return ended + copied, err
}

// endLostMemberships removes newKey from the rooms that oldKey, which it replaces, has lost since their memberships
// were last copied. It returns the number of records that it wrote.
func (a *Attempt) endLostMemberships(ctx context.Context, oldKey, newKey bus.UserKey) (written int, err error) {
	for _, m := range a.State().MembershipsOf(newKey) {
		state, cond := a.beginMembershipWrite(ctx, m.Room, newKey)
		onNewKey, newRev, _ := state.Membership(m.Room, newKey)
		onOldKey, oldRev, _ := state.Membership(m.Room, oldKey)
		if !isPresentOrInvited(onNewKey) || isPresentOrInvited(onOldKey) || newKeyWins(state, oldKey, newKey, oldRev, newRev) {
			continue
		}

		if err := a.endMembership(ctx, state, m.Room, newKey, cond); err != nil {
			return written, err
		}
		written++
	}
	return written, nil
}

// copyLiveMemberships copies the memberships and invitations of oldKey to newKey, each with its room's entry in
// admissions. It returns the number of records that it wrote.
func (a *Attempt) copyLiveMemberships(
	ctx context.Context, oldKey, newKey bus.UserKey, admissions map[bus.RoomID][]byte,
) (written int, err error) {
	for _, m := range a.State().MembershipsOf(oldKey) {
		// A temporary role that was approved automatically (Through names the room that qualified the user) must be
		// requested again. So copy only what would be left after its expiry.
		if m.Through != "" && m.ExpiresAt != nil {
			m.Membership = m.At(*m.ExpiresAt)
		}
		room, _, _ := a.State().Room(m.Room)
		if !isPresentOrInvited(m.Membership) || room.Purged { // an archived room stays readable for its last members, unless it was purged
			continue
		}

		state, cond := a.beginMembershipWrite(ctx, m.Room, newKey)
		onNewKey, newRev, exists := state.Membership(m.Room, newKey)
		copied := movedMembership(m.Membership, newKey, admissions[m.Room])

		// Keep a stored admission, because a rotation that is resumed in the background has none to pass.
		if copied.Admission == nil && isPresentOrInvited(onNewKey) {
			copied.Admission = onNewKey.Admission
		}

		isAlreadyCopied := exists && reflect.DeepEqual(onNewKey, copied)
		if isAlreadyCopied || newKeyWins(state, oldKey, newKey, m.Revision, newRev) {
			continue
		}

		// The limit on topic patterns isn't checked, because a copy adds no patterns.
		if _, err := a.writeMembership(ctx, copied, cond); err != nil {
			return written, err
		}
		written++
	}
	return written, nil
}

// newKeyWins reports whether a key rotation must leave newKey's membership of a room as it is, given the revisions of
// the two keys' records for that room. It depends on how far the rotation has got:
//
//   - The old key isn't revoked yet (no RotatedTo): always copy.
//   - It is revoked: either membership can have been changed since the last copy, so the newer one wins.
//   - The rotation has finished (no Becomes), perhaps in a concurrent call: never copy, because its last step
//     removes the old key's memberships.
func newKeyWins(state access.State, oldKey, newKey bus.UserKey, oldRev, newRev uint64) bool {
	oldUser, _, _ := state.User(oldKey)
	newUser, _, _ := state.User(newKey)
	return oldUser.RotatedTo != nil && (newUser.Becomes == "" || newRev > oldRev)
}

func isPresentOrInvited(m record.Membership) bool {
	return m.Status == bus.Present || m.Status == bus.Invited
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
