package change

import (
	"context"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
)

// SetReservedBytes records how many bytes the stream of an archived room still reserves after it was shrunk. It does
// nothing unless the room is archived and not purged.
func SetReservedBytes(ctx context.Context, s *Store, id bus.RoomID, bytes int64) error {
	_, err := s.withRetry(ctx, string(id), func(a *Attempt) (Result, error) {
		room, rev, _ := a.State().Room(id)
		if room.Status != bus.RoomArchived || room.Purged || room.Holds == bytes {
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

// CheckMakeDurable returns an error if patch asks to make oldRoom durable, but the room is not active.
func CheckMakeDurable(state access.State, oldRoom bus.Room, patch bus.RoomPatch) error {
	if !patch.Durable || oldRoom.Durable {
		return nil
	}
	return requireActiveRoom(state, oldRoom.ID)
}

// applyRoomPatch returns room with the patch applied, or an error if the patch isn't allowed. For an archived room, the
// only setting that can change is how long its messages and files are kept.
func applyRoomPatch(state access.State, room bus.Room, patch bus.RoomPatch) (bus.Room, error) {
	patched, err := patch.Apply(room)
	if err != nil {
		return patched, err
	}
	if err := CheckMakeDurable(state, room, patch); err != nil {
		return patched, err
	}

	if patched.Durable && !room.Durable {
		patched.DurableSince = timestampOf(state)
		patched.ReservedQueue = true
	}
	if room.Status == bus.RoomActive {
		return patched, nil
	}

	// The room is archived. Build the only acceptable result, and reject the patch if it gives anything else. A purged
	// room can't be changed at all.
	withNewArchivePeriod := room
	withNewArchivePeriod.Retention.ArchivedSeconds = patched.Retention.ArchivedSeconds
	if room.Purged || patched.Settings() != withNewArchivePeriod.Settings() {
		return room, requireActiveRoom(state, room.ID) // returns the "room is archived" error
	}

	// From here on, room is the result. Reject a period so short that it is over already.
	room = withNewArchivePeriod
	if purgeAt := room.PurgeAt(); purgeAt != nil && purgeAt.Before(state.Now) {
		return room, bus.E(bus.Conflict, "room %s was archived on %s, so that would delete its messages and files at once",
			room.ID, room.ArchivedAt.Format(time.DateOnly)).
			WithHint("give a longer time; or, to delete them now: unibusctl room archive %s --messages purge", room.ID)
	}
	return room, nil
}
