package main

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/history"
	"unibus.internal/bus/roomkeys"
	"unibus.internal/bus/seal"
	"unibus.internal/bus/stream"
)

const (
	// keyPruneInterval is the average time between two searches for room encryption keys that are no longer needed.
	keyPruneInterval = time.Hour
	// keyPruneTimeout limits the pruning of one room's keys. The next run continues.
	keyPruneTimeout = time.Minute
)

// pruneRoomKeys periodically removes the keys of encrypted rooms that nobody can use any more, until ctx ends.
// Otherwise the keys would fill their bucket after some years, and then no member could be added or removed. Only the
// primary node does the work.
func pruneRoomKeys(ctx context.Context, log *slog.Logger, p components) {
	purged := map[bus.RoomID]bool{} // rooms without any keys left
	for stream.Pause(ctx, keyPruneInterval/2+rand.N(keyPruneInterval)) == nil {
		for _, room := range p.view.State().Rooms() {
			hasNoKeysLeft := purged[room.ID] && room.MustPurge()
			if !room.Encrypted || hasNoKeysLeft || !p.mayPurge() {
				continue
			}
			opCtx, cancel := context.WithTimeout(ctx, keyPruneTimeout)
			n, err := roomkeys.PruneKeys(opCtx, p.store, room.Room,
				func(ctx context.Context) (roomkeys.OldestContent, error) { return findOldestContent(ctx, p, room.Room) })
			cancel()
			switch {
			case err != nil && ctx.Err() == nil:
				log.Warn("cannot remove outdated keys", "room", room.ID, "err", err)
			case n > 0:
				log.Info("removed outdated keys", "room", room.ID, "records", n)
			case err == nil:
				purged[room.ID] = room.MustPurge()
			}
		}
	}
}

// findOldestContent returns the time of a room's oldest stored message or file, and the encryption key generation
// (epoch) of its oldest message.
func findOldestContent(ctx context.Context, p components, room bus.Room) (out roomkeys.OldestContent, err error) {
	if room.Durable {
		m, err := history.FirstMessage(ctx, p.roomsConn, room.ID)
		if err != nil {
			return out, err
		}
		if m != nil {
			out.At = m.At
			out.Epoch, _ = seal.MessageEpoch(m.Data) // a member can store anything
		}
	}
	stored, err := p.blobs.StoredBlobs(ctx, room.ID)
	for _, f := range stored {
		if out.At.IsZero() || f.CreatedAt.Before(out.At) {
			out.At = f.CreatedAt
		}
	}
	return out, err
}
