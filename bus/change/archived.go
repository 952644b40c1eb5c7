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

// SetReservedBytes records how many bytes the stream of an archived room still reserves after it was shrunk.
func SetReservedBytes(ctx context.Context, s *Store, id bus.RoomID, bytes int64) error {
	_, err := s.withRetry(ctx, string(id), func(a *Attempt) (Result, error) {
		r, rev, _ := a.State().Room(id)
		if r.Status != bus.RoomArchived || r.Purged || r.Holds == bytes || a.State().Level < stream.Level7 {
			return Result{}, nil
		}
		r.Holds = bytes
		res, err := a.writeAndConfirm(ctx, access.RoomKey(id), r, writeCondition{revision: rev})
		return res, retryOnConflict(err)
	})
	return err
}

// PurgeDue marks the messages and files of an archived room for removal, once the retention period that its owners set has
// passed. If the period has not passed, as when they have just extended it, PurgeDue returns a bus.Conflict error.
func PurgeDue(ctx context.Context, s *Store, id bus.RoomID) (Result, error) {
	return s.withRetry(ctx, string(id), func(a *Attempt) (Result, error) {
		r, rev, _ := a.State().Room(id)
		if at := r.PurgeAt(); at == nil || a.now().Before(*at) {
			return Result{}, bus.E(bus.Conflict, "room %s is not due to be purged", id)
		}
		r.Purged = true
		res, err := a.writeAndConfirm(ctx, access.RoomKey(id), r, writeCondition{revision: rev})
		res.What = fmt.Sprintf("purged room %s", id)
		return res, retryOnConflict(err)
	})
}

// checkRetentionLevel rejects a retention setting that the cluster's storage level does not support yet.
func checkRetentionLevel(state access.State, keep bus.Retention) error {
	if keep.Jobs {
		return requireLevel(state, stream.Level9, "job rooms need")
	}
	if keep.State {
		return requireLevel(state, stream.Level8, "state rooms need")
	}
	if keep.ArchivedSeconds == 0 {
		return nil
	}
	return requireLevel(state, stream.Level7, "rooms that are purged by themselves need")
}

// CheckMakeDurable returns an error if p asks to make oldRoom durable, but the room is not active or the cluster's storage
// format is too old.
func CheckMakeDurable(state access.State, oldRoom bus.Room, p bus.RoomPatch) error {
	if !p.Durable || oldRoom.Durable {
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
func applyRoomPatch(state access.State, oldRoom bus.Room, p bus.RoomPatch) (bus.Room, error) {
	r, err := p.Apply(oldRoom)
	if err = cmp.Or(err, CheckMakeDurable(state, oldRoom, p), checkRestrictQueuesLevel(state, r.RestrictQueues)); err == nil &&
		r.Durable && !oldRoom.Durable {
		r.DurableSince = timestampOf(state)
		r.ReservedQueue = state.Level >= stream.Level8
	}
	if err != nil || oldRoom.Status == bus.RoomActive {
		return r, err
	}
	allowed := oldRoom
	allowed.Retention.ArchivedSeconds = r.Retention.ArchivedSeconds
	if oldRoom.Purged || r.Settings() != allowed.Settings() {
		return oldRoom, requireActiveRoom(state, oldRoom.ID)
	}
	oldRoom = allowed
	if at := oldRoom.PurgeAt(); at != nil && at.Before(state.Now) {
		return oldRoom, bus.E(bus.Conflict, "room %s was archived on %s, so that would delete its messages and files at once",
			oldRoom.ID, oldRoom.ArchivedAt.Format(time.DateOnly)).
			WithHint("give a longer time; or, to delete them now: unibusctl room archive %s --messages purge", oldRoom.ID)
	}
	return oldRoom, nil
}
