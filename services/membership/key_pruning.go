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
	// keyPruneInterval is the average time between two searches for outdated keys.
	keyPruneInterval = time.Hour
	// keyPruneTimeout limits the pruning of one room's keys. The next run continues.
	keyPruneTimeout = time.Minute
)

// pruneRoomKeys removes the keys of encrypted rooms that nobody can use any more. Otherwise they would fill
// their bucket after some years, and then no member could be added or removed. The first node with a lease
// does this.
func pruneRoomKeys(ctx context.Context, log *slog.Logger, p components) {
	purged := map[bus.RoomID]bool{} // rooms without any keys left
	for stream.Pause(ctx, keyPruneInterval/2+rand.N(keyPruneInterval)) == nil {
		for _, room := range p.view.State().Rooms() {
			if !room.Encrypted || purged[room.ID] && room.MustPurge() || !isPrimary(p.view) {
				continue
			}
			opCtx, cancel := context.WithTimeout(ctx, keyPruneTimeout)
			n, err := roomkeys.PruneKeys(opCtx, p.store, room.Room,
				func(ctx context.Context) (roomkeys.OldestContent, error) { return findOldestContent(ctx, p, room.Room) })
			cancel()
			switch {
			case err != nil && ctx.Err() == nil:
				log.Warn("outdated keys stay", "room", room.ID, "err", err)
			case n > 0:
				log.Info("removed outdated keys", "room", room.ID, "records", n)
			case err == nil:
				purged[room.ID] = room.MustPurge()
			}
		}
	}
}

// findOldestContent returns the oldest message or file of a room.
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
