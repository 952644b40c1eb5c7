package main

import (
	"context"
	"log/slog"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/change"
	"unibus.internal/bus/stream"
)

const (
	// archiveScanInterval is how often a node checks for archived rooms that need to be shrunk or purged.
	archiveScanInterval = 5 * time.Second
	// archiveDrainDelay is how long after a room is archived messages may still be in flight to it.
	archiveDrainDelay = 20 * time.Second
	// archiveRemeasureInterval is how often an archived room's size is measured again. The room can shrink further as
	// its messages expire.
	archiveRemeasureInterval = time.Hour
	// archiveRetryDelay is how long to wait before retrying an archived room that could not be shrunk or purged.
	archiveRetryDelay = 30 * time.Second
)

// reclaimArchivedRooms frees the unused reserved space of archived rooms, including rooms archived by an
// earlier release, and purges those whose purge time has come. Only the primary node does this.
func reclaimArchivedRooms(ctx context.Context, log *slog.Logger, p components) {
	live := admin.New(admin.Config{Conn: p.ctrlConn, View: p.view, Store: p.store, Audit: p.audit, Now: time.Now})
	measured := map[bus.RoomID]time.Time{}
	failed := map[bus.RoomID]time.Time{}
	runEvery(ctx, archiveScanInterval, func() {
		if p.view.Level() < stream.Level7 || !isPrimary(p.view) {
			return
		}
		for _, r := range p.view.State().DurableRooms() {
			now := time.Now()
			if r.Status != bus.RoomArchived || r.Purged || ctx.Err() != nil || now.Sub(failed[r.ID]) < archiveRetryDelay {
				continue
			}
			var err error
			opCtx, cancel := context.WithTimeout(ctx, taskTimeout)
			isDraining := r.ArchivedAt != nil && now.Sub(*r.ArchivedAt) < archiveDrainDelay
			isMeasured := r.Holds != 0 && now.Sub(measured[r.ID]) < archiveRemeasureInterval
			switch at := r.PurgeAt(); {
			case at != nil && !now.Before(*at):
				if p.mayPurge() {
					_, err = live.PurgeDue(opCtx, r)
				}
			case isDraining, isMeasured, !p.node.ReplicasMatch(bus.RoomStream(r.ID)):
			default:
				var holds int64
				if holds, err = p.recorder.Shrink(opCtx, r.ID); err == nil {
					err = change.SetReservedBytes(opCtx, p.store, r.ID, holds)
				}
				if err == nil {
					measured[r.ID] = now
				}
			}
			cancel()
			if err != nil && ctx.Err() == nil {
				failed[r.ID] = now
				log.Warn("cannot free the space of an archived room yet", "room", r.ID, "err", err)
			}
		}
	})
}
