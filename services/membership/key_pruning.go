package main

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
	"unibus.internal/internal/room/history"
	"unibus.internal/internal/room/roomkeys"
	"unibus.internal/internal/tick"
)

const (
	// keyPruneInterval is the average time between two searches for room encryption keys that are no longer needed.
	keyPruneInterval = time.Hour
	// keyPruneTimeout limits the pruning of one room's keys. The next run continues.
	keyPruneTimeout = time.Minute
)

// pruneRoomKeys periodically removes the keys of encrypted rooms that nobody can use any more, until ctx is canceled.
// Otherwise the keys would fill their bucket after some years, and then no member could be added or removed. Only the
// primary node does the work.
func pruneRoomKeys(ctx context.Context, log *slog.Logger, svc components) {
	// A purged room gets no new keys. Once it has none left, it is listed here and skipped.
	isPurgedAndKeyless := map[bus.RoomID]bool{}
	for tick.Pause(ctx, keyPruneInterval/2+rand.N(keyPruneInterval)) == nil {
		for _, room := range svc.view.State().Rooms() {
			// MustPurge is true for a purged room, except while it is being restored from a backup. A restore brings
			// keys back, so such a room is no longer skipped.
			hasNoKeysLeft := isPurgedAndKeyless[room.ID] && room.MustPurge()

			// mayPurge says whether this node may delete data because of its age: it must be the primary node, and
			// another node must agree with its clock.
			if !room.Encrypted || hasNoKeysLeft || !svc.mayPurge() {
				continue
			}

			opCtx, cancel := context.WithTimeout(ctx, keyPruneTimeout)
			removed, err := roomkeys.PruneKeys(opCtx, svc.store, room.Room,
				func(ctx context.Context) (roomkeys.OldestContent, error) {
					return findOldestContent(ctx, svc, room.Room)
				})
			cancel()

			switch {
			case err != nil && ctx.Err() == nil:
				log.Warn("cannot remove outdated keys", "room", room.ID, "err", err)
			case removed > 0:
				log.Info("removed outdated keys", "room", room.ID, "records", removed)
			case err == nil: // there was nothing to remove
				isPurgedAndKeyless[room.ID] = room.MustPurge()
			}
		}
	}
}

// findOldestContent returns the time of a room's oldest stored message or file, and the encryption key generation
// (epoch) of its oldest message.
func findOldestContent(ctx context.Context, svc components, room bus.Room) (out roomkeys.OldestContent, err error) {
	if room.Durable {
		first, err := history.FirstMessage(ctx, svc.roomsConn, room.ID)
		if err != nil {
			return out, err
		}
		if first != nil {
			out.At = first.At
			out.Epoch, _ = seal.MessageEpoch(first.Data) // ignore the error, because a member can store an unencrypted payload
		}
	}

	blobs, err := svc.blobs.StoredBlobs(ctx, room.ID)
	for _, blob := range blobs {
		if out.At.IsZero() || blob.CreatedAt.Before(out.At) {
			out.At = blob.CreatedAt
		}
	}
	return out, err
}
