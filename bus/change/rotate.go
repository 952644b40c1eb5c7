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

// RotateUser gives a person's handle, role and rooms to a new key and revokes the old
// one. The old key may be revoked already, for example after a theft.
//
// Each step is a compare-and-set. After an interruption the same call, or the
// reconciler, continues with the next step:
//
//  1. Write the new key's record as suspended. This grants nothing, but reserves the key.
//     A later call writes it again, because the old key may have changed meanwhile.
//  2. Write the new key's memberships. They grant nothing, because the user is suspended.
//  3. Write the old key's record as revoked, with the new key as its successor.
//     From here on the person has no access until step 4.
//  4. Write the new key's record with the former status of the old key.
//  5. Write the old key's memberships as removed. This only cleans up.
//
// An admin, even the last one, lacks access only between steps 3 and 4.
func (s *Store) RotateUser(ctx context.Context, from, to bus.UserKey) (Result, error) {
	return s.RotateUserWithAdmissions(ctx, from, to, nil)
}

// RotateUserWithAdmissions is like RotateUser, but also stores an admission for each encrypted room in admissions. An
// admission is the old key's request that the room's owners share the room key with the new key.
func (s *Store) RotateUserWithAdmissions(ctx context.Context, from, to bus.UserKey, admissions map[bus.RoomID][]byte) (Result, error) {
	if from == to {
		return Result{}, bus.E(bus.Invalid, "the new key must differ from the old one")
	}
	return s.withRetry(ctx, from.Hex(), func(a *Attempt) (Result, error) {
		before := a.State()
		already, err := a.registerNewKey(ctx, from, to)
		if err != nil {
			return Result{}, a.unfinishedRotationError(from, err)
		}
		what := fmt.Sprintf("rotated %s from %s to %s", a.State().NameOf(to), from, to)
		moved, err := a.copyMemberships(ctx, from, to, admissions)
		if err != nil {
			return Result{What: what}, a.unfinishedRotationError(from, err)
		}
		revoked, err := a.revokeOldKey(ctx, from, to, before)
		if err != nil {
			return Result{What: what}, err
		}
		if _, err := a.copyMemberships(ctx, from, to, admissions); err != nil { // somebody may have removed the user right before step 3
			return Result{What: what}, err
		}
		res, err := a.finishRotation(ctx, from, to)
		res.Closed = revoked.Closed
		res.Already = already && moved == 0
		res.What = what
		if res.Already {
			res.What = "already_" + res.What
		}
		return a.closeStaleConnections(ctx, res, err, from)
	})
}

// unfinishedRotationError turns an *Unproven error into a bus.Unavailable error if the old key from has not been revoked yet
// (step 3 of RotateUser). Otherwise callers would treat the rotation as done, although the old key is still valid and
// Reconcile would not finish it. Other errors are returned unchanged.
func (a *Attempt) unfinishedRotationError(from bus.UserKey, err error) error {
	u := new(Unproven)
	if old, _, _ := a.State().User(from); old.RotatedTo != nil || !errors.As(err, &u) {
		return err
	}
	return bus.E(bus.Unavailable, "the key rotation has started, but the old key isn't revoked yet: still waiting for %s",
		u.Waiting[0].Instance).
		WithHint("repeat the command")
}

// registerNewKey writes the record of the new key to as suspended (step 1 of RotateUser). already reports whether the rotation
// had been completed before.
func (a *Attempt) registerNewKey(ctx context.Context, from, to bus.UserKey) (already bool, err error) {
	state, cond := a.beginUserWrite(ctx)
	old, _, ok := state.User(from)
	if !ok {
		return false, state.UserNotFoundError(from)
	}
	if old.RotatedTo != nil && *old.RotatedTo != to {
		return false, bus.E(bus.Conflict, "the key of %s has already been replaced by %s", old.Handle, *old.RotatedTo).
			WithHint("unibusctl user rotate %s --sign-pub KEY", *old.RotatedTo)
	}
	if known, _, ok := state.User(to); ok && known.Rotates != nil && *known.Rotates == from {
		if known.Status == bus.Revoked {
			return false, successorRevokedError(to)
		}
		if known.Becomes == "" || old.RotatedTo != nil {
			return known.Becomes == "", nil
		}
	} else if state.Unreadable(to.Hex()) != nil {
		return false, state.UserNotFoundError(to)
	} else if err := requireUnregistered(state, to); err != nil {
		return false, err
	}
	if old.Becomes != "" || !old.Kind().MayBeChanged() {
		return false, checkUserMutable(old)
	}
	u := successorRecord(old, to, a.caller.Name, a.timestamp())
	if a.caller.Key == from {
		err = checkSelfRotationLimit(state, old)
	} else { // the caller may hold the new key, and so gets all that the user has
		err = mayChangeUser(state, a.caller, bus.User{}, u)
	}
	if err != nil {
		return false, err
	}
	_, err = a.writeAndConfirm(ctx, to.Hex(), u, cond)
	return false, retryOnConflict(err)
}

// successorRecord returns the initial user record for the key to, which replaces old in a rotation. It copies all of old, so
// that fields added in the future carry over unless they are cleared here.
func successorRecord(old bus.User, to bus.UserKey, by string, at time.Time) bus.User {
	u := withEndedWorkloads(old, old, at) // the new key must not revive workload logins that ended under the old key
	u.Key = to
	u.CreatedAt = at
	u.CreatedBy = by
	u.EncryptionKey = nil
	u.RevokedAt = nil
	u.RotatedTo = nil
	u.Tokens = nil // a thief of the old key may have created them
	if by != old.Key.NKey() {
		u.KeyDisabled = false // the holder of a disabled key must not be able to get a working one
	}
	u.Status = bus.Suspended
	u.Rotates = &old.Key
	u.Becomes = bus.Active
	if old.Status == bus.Suspended {
		u.Becomes = bus.Suspended // a suspended user stays suspended with the new key
	}
	// Only the order of these two times says that the revoke came first, and clocks differ.
	if old.RevokedAt != nil && !old.RevokedAt.Before(at) {
		u.CreatedAt = old.RevokedAt.Add(time.Millisecond)
	}
	return u
}

// movedMembership returns a copy of m for the user's new key to. Like successorRecord, it copies the whole record. It replaces
// the admission to an encrypted room, because an admission is valid for only one key.
func movedMembership(m bus.Membership, to bus.UserKey, admission []byte) bus.Membership {
	m.User = to
	m.Admission = admission
	return m
}

// copyMemberships copies the memberships of the old key from to the new key to (step 2 of RotateUser), and returns the number
// that it wrote. Once the old key is revoked, changes made directly to the new key's memberships are preserved. Until the new
// key is active, later changes to the old key's memberships are still copied, because revokeOldKey may have missed them.
func (a *Attempt) copyMemberships(
	ctx context.Context, from, to bus.UserKey, admissions map[bus.RoomID][]byte,
) (moved int, err error) {
	if u, _, _ := a.State().User(to); u.IsReclaimed() { // a rebuilt host gets only the rooms of its invite
		return 0, nil
	}
	// Another call may be faster, and step 5 ends the memberships of the old key.
	keepCopy := func(state access.State, original, copied uint64) bool {
		old, _, _ := state.User(from)
		u, _, _ := state.User(to)
		return old.RotatedTo != nil && (u.Becomes == "" || copied > original)
	}
	isLive := func(m bus.Membership) bool { return m.Status == bus.Present || m.Status == bus.Invited }
	for _, m := range a.State().MembershipsOf(to) { // rooms that the old key has lost since an earlier attempt
		state, cond := a.beginMembershipWrite(ctx, m.Room, to)
		target, copied, _ := state.Membership(m.Room, to)
		source, original, _ := state.Membership(m.Room, from)
		if !isLive(target) || isLive(source) || keepCopy(state, original, copied) {
			continue
		}
		if err := a.endMembership(ctx, state, m.Room, to, cond); err != nil {
			return moved, err
		}
		moved++
	}
	for _, m := range a.State().MembershipsOf(from) {
		if m.Through != "" && m.ExpiresAt != nil { // access granted through another room must be requested again
			m.Membership = m.At(*m.ExpiresAt)
		}
		room, _, _ := a.State().Room(m.Room)
		if !isLive(m.Membership) || room.Purged { // an archived room stays readable for its last members
			continue
		}
		state, cond := a.beginMembershipWrite(ctx, m.Room, to)
		target, copied, ok := state.Membership(m.Room, to)
		updated := movedMembership(m.Membership, to, admissions[m.Room])
		if updated.Admission == nil && isLive(target) { // the reconciler passes no admissions
			updated.Admission = target.Admission
		}
		if keepCopy(state, m.Revision, copied) || (ok && reflect.DeepEqual(target, updated)) {
			continue
		}
		if _, err := a.writeMembership(ctx, updated, cond); err != nil { // no check of the pattern limit: a copy adds no patterns
			return moved, err
		}
		moved++
	}
	return moved, nil
}

// revokeOldKey revokes the key from, and records the key to as its successor (step 3 of RotateUser). before is the state at
// the start of the rotation. If the old key's record or memberships have changed since, it returns errRaced to restart the
// rotation, which could otherwise restore rights that were removed meanwhile.
func (a *Attempt) revokeOldKey(ctx context.Context, from, to bus.UserKey, before access.State) (Result, error) {
	state, cond := a.beginUserWrite(ctx) // nobody may revoke the new key meanwhile: it may belong to the last admin
	old, rev, ok := state.User(from)
	if !ok {
		return Result{}, state.UserNotFoundError(from)
	}
	if u, _, ok := state.User(to); !ok || u.Status == bus.Revoked {
		return Result{}, successorRevokedError(to)
	}
	_, was, _ := before.User(from)
	same := rev == was && state.NewestMembership(from) == before.NewestMembership(from)
	if (old.RotatedTo == nil && !same) || (old.RotatedTo != nil && *old.RotatedTo != to) {
		return Result{}, errRaced
	}
	if old.Status != bus.Revoked {
		old.Status = bus.Revoked
		old.RevokedAt = timestampOf(state)
	}
	old.RotatedTo = &to
	// The record is written even without a change, which proves it again.
	res, err := a.writeAndConfirm(ctx, from.Hex(), old, cond)
	return res, retryOnConflict(err)
}

// finishRotation activates the new key and removes the old key's memberships (steps 4 and 5 of RotateUser). Reconcile also
// runs it for rotations that were interrupted after the old key was revoked.
func (a *Attempt) finishRotation(ctx context.Context, from, to bus.UserKey) (Result, error) {
	state, cond := a.beginUserWrite(ctx)
	u, _, ok := state.User(to)
	if !ok {
		return Result{}, state.UserNotFoundError(to)
	}
	if u.Status == bus.Revoked {
		return Result{}, successorRevokedError(to)
	}
	if u.Becomes != "" {
		u.Status = u.Becomes
		u.Becomes = ""
	}
	res, err := a.writeAndConfirm(ctx, to.Hex(), u, cond)
	if err != nil {
		return res, retryOnConflict(err)
	}
	for _, m := range a.State().MembershipsOf(from) {
		if m.Status != bus.Present {
			continue
		}
		state, cond := a.beginMembershipWrite(ctx, m.Room, from)
		if err := a.endMembership(ctx, state, m.Room, from, cond); err != nil {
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
	return s.revokeAbandonedReclaims(ctx)
}
