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
// room is restored from a backup: sequence numbers are then reused, so open tabs and the alert state would mistake new
// messages for duplicates.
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

// readCursor returns the sequence number of the newest message that the user has read in a durable room. last and lastAt
// describe the room's newest message. If the room was restored from a backup, the cursor is moved back to before the messages
// that have arrived since.
func (rm *roomManager) readCursor(ctx context.Context, id bus.RoomID, last uint64, lastAt time.Time) (uint64, error) {
	prefs := rm.server.prefs
	lastRead, known := prefs.readSeq(id)
	if !known { // on the first run, everything counts as read
		prefs.advance(id, last, lastAt)
		return last, nil
	}

	// RewindCursor takes and returns the next sequence to read. It moves that back if a restore has caused sequence
	// numbers to be reused.
	next, err := rm.server.API.RewindCursor(ctx, id, min(lastRead, last)+1, prefs.readTime(id))
	if err != nil {
		return 0, err
	}

	cursor := next - 1
	if cursor < lastRead {
		prefs.rewind(id, cursor)
		rm.recordMissed(id, bus.E(bus.Conflict, "an older state of room %s was restored: newer messages are lost", id))
	}
	return cursor, nil
}
