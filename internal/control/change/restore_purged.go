package change

import (
	"context"
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
)

// BeginUnpurge marks a purged room as being restored, so that the restored messages and files are not deleted again. They stay
// unreadable until FinishUnpurge. Both functions are idempotent.
func BeginUnpurge(ctx context.Context, s *Store, id bus.RoomID) (Result, error) {
	return updatePurgedRoom(ctx, s, id, func(r *bus.Room) error {
		if !r.Purged {
			return bus.E(bus.Conflict, "room %s is not purged", id)
		}
		r.Returns = true // tells the services that the room is being restored
		return nil
	})
}

// FinishUnpurge is the last step of restoring a purged room, whose messages and files had been deleted. It clears the
// room's purge marks, so that its last members can read them again. The room stays archived. It returns a bus.Conflict
// error if the room was purged again during the restore.
func FinishUnpurge(ctx context.Context, s *Store, id bus.RoomID) (Result, error) {
	return updatePurgedRoom(ctx, s, id, func(r *bus.Room) error {
		// During a restore, the room has two flags: Purged, and Returns, which pauses the deletion. A second purge
		// clears Returns, and MustPurge then reports that the deletion is on again.
		if r.MustPurge() {
			return bus.E(bus.Conflict, "someone purged room %s again during the restore", id)
		}
		if r.Purged { // false if an earlier call has finished the restore
			r.Purged = false
			r.Returns = false
			r.Holds = 0 // the space that the old stream reserved, which doesn't apply to the new one
		}
		return nil
	})
}

// updatePurgedRoom applies edit to the record of room id, writes it, and waits until the change is confirmed. It
// implements both steps of restoring a purged room.
func updatePurgedRoom(ctx context.Context, s *Store, id bus.RoomID, edit func(*bus.Room) error) (Result, error) {
	return s.withRetry(ctx, string(id), func(a *Attempt) (Result, error) {
		oldRoom, rev, ok := a.State().Room(id)
		if !ok {
			return Result{}, RoomNotFoundError(id)
		}

		newRoom := oldRoom
		if err := edit(&newRoom); err != nil {
			return Result{}, err
		}

		res, err := a.writeAndConfirm(ctx, access.RoomKey(id), newRoom, writeCondition{revision: rev})
		res.Already = newRoom == oldRoom
		res.What = fmt.Sprintf("room %s gets back what was purged", id)
		return res, retryOnConflict(err)
	})
}
