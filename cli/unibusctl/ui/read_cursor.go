package ui

import (
	"context"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
)

// This file keeps a user's read cursor from passing messages that they have not seen, and
// tells them of those that they cannot see.

// recordMissed stores the latest reason why messages of a room were missed, for display in the web UI. The room need not be
// subscribed yet.
func (t *roomManager) recordMissed(id bus.RoomID, why error) {
	t.mu.Lock()
	t.missed[id] = why.Error()
	t.mu.Unlock()
	t.server.dataChanged.notify()
}

// resubscribe drops a room's subscription and cached state, so that syncRooms subscribes to it afresh. It is needed after the
// room is restored from a backup: sequence numbers are then reused, so open tabs and the alert state would mistake new
// messages for duplicates.
func (t *roomManager) resubscribe(id bus.RoomID) {
	t.mu.Lock()
	r := t.rooms[id]
	delete(t.rooms, id)
	t.mu.Unlock()
	if r != nil {
		r.sub.Unsubscribe()
	}
	t.syncNeeded.notify()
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
func (t *roomManager) readCursor(ctx context.Context, id bus.RoomID, last uint64, lastAt time.Time) (uint64, error) {
	prefs := t.server.prefs
	read, known := prefs.readSeq(id)
	if !known {
		prefs.advance(id, last, lastAt)
		return last, nil
	}
	back, at := min(read, last), prefs.readTime(id)
	if !at.IsZero() {
		newer, _, err := t.server.API.Messages(ctx, id, client.MessageQuery{Since: at.Add(1), Limit: 1})
		if err != nil {
			return 0, err
		}
		if len(newer) > 0 {
			back = min(back, newer[0].Seq-1)
		}
	}
	if back < read {
		prefs.rewind(id, back)
		t.recordMissed(id, bus.E(bus.Conflict, "an older state of room %s was restored: newer messages are lost", id))
	}
	return back, nil
}
