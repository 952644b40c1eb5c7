package change

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

// SetReservedBytes records how many bytes the stream of an archived room still reserves after it was shrunk. It does
// nothing unless the room is archived and not purged, and the cluster's storage format level supports the field.
func SetReservedBytes(ctx context.Context, s *Store, id bus.RoomID, bytes int64) error {
	_, err := s.withRetry(ctx, string(id), func(a *Attempt) (Result, error) {
		room, rev, _ := a.State().Room(id)
		if room.Status != bus.RoomArchived || room.Purged || room.Holds == bytes || a.State().Level < stream.Level7 {
			return Result{}, nil
		}

		room.Holds = bytes // Holds is the stream's reserved size
		res, err := a.writeAndConfirm(ctx, access.RoomKey(id), room, writeCondition{revision: rev})
		return res, retryOnConflict(err)
	})
	return err
}

// PurgeDue marks the messages and files of an archived room for removal, once the retention period that its owners set has
// passed. If the period has not passed, as when they have just extended it, PurgeDue returns a bus.Conflict error.
func PurgeDue(ctx context.Context, s *Store, id bus.RoomID) (Result, error) {
	return s.withRetry(ctx, string(id), func(a *Attempt) (Result, error) {
		room, rev, _ := a.State().Room(id)
		if purgeAt := room.PurgeAt(); purgeAt == nil || a.now().Before(*purgeAt) {
			return Result{}, bus.E(bus.Conflict, "room %s is not due to be purged", id)
		}

		room.Purged = true // the messages and files are deleted afterwards, because of this mark
		res, err := a.writeAndConfirm(ctx, access.RoomKey(id), room, writeCondition{revision: rev})
		res.What = fmt.Sprintf("purged room %s", id)
		return res, retryOnConflict(err)
	})
}

// checkRetentionLevel rejects a retention setting that the cluster's storage format level does not support yet. The
// string passed to requireLevel is the beginning of the error message.
func checkRetentionLevel(state access.State, retention bus.Retention) error {
	if retention.Jobs {
		return requireLevel(state, stream.Level9, "job rooms need")
	}
	if retention.State {
		return requireLevel(state, stream.Level8, "state rooms need")
	}
	if retention.ArchivedSeconds == 0 {
		return nil
	}
	return requireLevel(state, stream.Level7, "rooms that are purged by themselves need")
}

// CheckMakeDurable returns an error if patch asks to make oldRoom durable, but the room is not active or the cluster's
// storage format is too old.
func CheckMakeDurable(state access.State, oldRoom bus.Room, patch bus.RoomPatch) error {
	if !patch.Durable || oldRoom.Durable {
		return nil
	}
	if state.Level < stream.Level7 {
		return bus.E(bus.Conflict, "making a plain room durable needs a cluster of level 7, and this one has level %d",
			state.Level).WithHint("unibusctl cluster rollout finish")
	}
	return requireActiveRoom(state, oldRoom.ID)
}

// applyRoomPatch returns the room with the patch applied. For an archived room, only the retention of its messages and
// files can change.
func applyRoomPatch(state access.State, oldRoom bus.Room, patch bus.RoomPatch) (bus.Room, error) {
	patched, err := patch.Apply(oldRoom)

	// If the patch is valid and makes the room durable, record when that happened.
	if err = cmp.Or(err, CheckMakeDurable(state, oldRoom, patch), checkRestrictQueuesLevel(state, patched.RestrictQueues)); err == nil &&
		patched.Durable && !oldRoom.Durable {
		patched.DurableSince = timestampOf(state)
		patched.ReservedQueue = state.Level >= stream.Level8 // from this level on, the services that store the room's messages use a reserved queue group
	}

	if err != nil || oldRoom.Status == bus.RoomActive {
		return patched, err
	}

	// The room is archived. allowed is the old room with only the new retention period, so any difference from patched
	// is a change to reject. A purged room can't be changed at all.
	allowed := oldRoom
	allowed.Retention.ArchivedSeconds = patched.Retention.ArchivedSeconds
	if oldRoom.Purged || patched.Settings() != allowed.Settings() {
		return oldRoom, requireActiveRoom(state, oldRoom.ID) // returns the "room is archived" error
	}

	oldRoom = allowed
	if purgeAt := oldRoom.PurgeAt(); purgeAt != nil && purgeAt.Before(state.Now) {
		return oldRoom, bus.E(bus.Conflict, "room %s was archived on %s, so that would delete its messages and files at once",
			oldRoom.ID, oldRoom.ArchivedAt.Format(time.DateOnly)).
			WithHint("give a longer time; or, to delete them now: unibusctl room archive %s --messages purge", oldRoom.ID)
	}
	return oldRoom, nil
}
