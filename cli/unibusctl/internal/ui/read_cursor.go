package ui

import (
	"context"
	"time"

	"unibus.internal/bus"
)

// This file keeps a user's read cursor from skipping messages that they haven't seen, and tells them about messages
// that they can no longer see.

// recordMissed stores the latest reason why messages of a room were missed, for display in the web UI. The room need not be
// subscribed yet.
func (rm *roomManager) recordMissed(id bus.RoomID, reason error) {
	rm.mu.Lock()
	rm.missed[id] = reason.Error()
	rm.mu.Unlock()
	rm.server.dataChanged.notify()
}

// resubscribe drops a room's subscription and cached state, so that syncRooms subscribes to it afresh. It is needed after the
// room has gone back to an older state, because open tabs and the alert state would keep messages that no longer exist.
func (rm *roomManager) resubscribe(id bus.RoomID) {
	rm.mu.Lock()
	r := rm.rooms[id]
	delete(rm.rooms, id)
	rm.mu.Unlock()

	if r != nil {
		r.sub.Unsubscribe()
	}
	rm.syncNeeded.notify()
}

// observeTimeLocked advances r.newestAt to at, the timestamp of a stored message that the web UI may show. The caller must
// hold roomManager.mu.
func (r *room) observeTimeLocked(at time.Time) {
	if at.After(r.newestAt) {
		r.newestAt = at
	}
}

// readCursor returns the sequence number of the newest message that the user has read in a durable room. newestSeq and
// newestAt describe the room's newest message.
//
// The saved position needs correcting if the room reuses sequence numbers. For example, the user has read up to 100,
// and the nodes' disks go back to 80. New messages then get the numbers 81, 82 and so on. They are unread, so the position
// goes back to 80.
func (rm *roomManager) readCursor(ctx context.Context, id bus.RoomID, newestSeq uint64, newestAt time.Time) (uint64, error) {
	prefs := rm.server.prefs
	lastRead, known := prefs.lastReadSeq(id)
	if !known { // on the first run, everything counts as read
		prefs.advance(id, newestSeq, newestAt)
		return newestSeq, nil
	}

	// Find the first unread message. Normally it follows the last one read, or the end of the room if that is lower.
	// RewindCursor returns an earlier one if it was stored after the last message that the user read, which shows that
	// its number was reused.
	firstUnread, err := rm.server.API.RewindCursor(ctx, id, min(lastRead, newestSeq)+1, prefs.lastReadTime(id))
	if err != nil {
		return 0, err
	}

	corrected := firstUnread - 1
	if corrected < lastRead {
		prefs.rewind(id, corrected)
		rm.recordRestored(id)
	}
	return corrected, nil
}

// passSkipped returns lastRead, the newest message that the user has read, unless a restore has skipped that number. It
// then tells the user, and moves the position to the end of the skipped numbers, so that they are told only once.
func (rm *roomManager) passSkipped(id bus.RoomID, lastRead uint64, skipped bus.Sequences) uint64 {
	if skipped.CountOutside(lastRead, lastRead+1) > 0 {
		return lastRead
	}
	lastSkipped := skipped.NextOutside(lastRead) - 1
	rm.server.prefs.advance(id, lastSkipped, rm.server.prefs.lastReadTime(id))
	rm.recordRestored(id)
	return lastSkipped
}

func (rm *roomManager) recordRestored(id bus.RoomID) {
	rm.recordMissed(id, bus.E(bus.Conflict, "an older state of room %s was restored: newer messages are lost", id))
}
