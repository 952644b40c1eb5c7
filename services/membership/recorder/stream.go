package recorder

import (
	"context"
	"math"

	"unibus.internal/bus"
	"unibus.internal/bus/history"
)

// Ensure creates the stream of a new durable room, or updates the limits of an existing one. It returns the errors of
// history.EnsureUnlessLost. If the room is plain and about to become durable, this node also starts recording it, so
// that messages are stored as soon as the first client sees the change.
func (r *Recorder) Ensure(ctx context.Context, room bus.RoomID, retention bus.Retention, hidden bus.Sequences) error {
	if err := ensureStream(ctx, r, room, retention, hidden); err != nil {
		return err
	}
	plain, _, known := r.cfg.View.State().Room(room)
	if !known || plain.Durable {
		return nil
	}
	plain.Retention = retention
	if r.recordRoom(ctx, plain) && r.cfg.Conn.FlushTimeout(streamTimeout) == nil {
		return nil
	}
	return bus.E(bus.Unavailable, "this node cannot store messages for room %s right now", room).WithHint("unibusctl cluster status")
}

func ensureStream(ctx context.Context, r *Recorder, room bus.RoomID, retention bus.Retention, hidden bus.Sequences) error {
	r.mu.Lock()
	recorded := r.rooms[room] != nil
	r.mu.Unlock()
	return history.EnsureUnlessLost(ctx, r.cfg.Conn, r.cfg.View.State(), room, retention, hidden, r.cfg.View.Level(), recorded)
}

// Shrink reduces the stream of an archived room to its content; see history.Shrink.
func (r *Recorder) Shrink(ctx context.Context, room bus.RoomID) (int64, error) {
	return history.Shrink(ctx, r.cfg.Conn, room)
}

// Erase deletes a message and overwrites its bytes; see history.Erase.
func (r *Recorder) Erase(ctx context.Context, room bus.RoomID, seq uint64) (away []string, err error) {
	return history.Erase(ctx, r.cfg.Conn, room, seq)
}

// NotifyHidden tells a room's subscribers that the message with sequence seq was deleted, so that they stop showing it.
func (r *Recorder) NotifyHidden(room bus.RoomID, seq uint64) {
	if err := r.publishJSON(bus.StreamHeadSubject(room), bus.StreamHead{Seq: seq, Hidden: seq}); err != nil {
		r.cfg.Log.Warn("cannot notify members of a deleted message", "room", room, "seq", seq, "err", err)
	}
}

// Oldest returns a lower bound on the sequences of the messages that a room still stores; see history.OldestSequence.
func (r *Recorder) Oldest(ctx context.Context, room bus.RoomID) uint64 {
	return history.OldestSequence(ctx, r.cfg.Conn, room)
}

// Sender returns the sender of a stored message; see history.Sender.
func (r *Recorder) Sender(ctx context.Context, room bus.RoomID, seq uint64) (bus.UserKey, error) {
	ctx, cancel := context.WithTimeout(ctx, streamTimeout)
	defer cancel()
	return history.Sender(ctx, r.cfg.Conn, room, seq)
}

// eraseOnce removes from a room's stream the messages that are marked as deleted (hidden), in case the original
// deletion was interrupted. It skips those that this recorder has already removed.
func (r *Recorder) eraseOnce(ctx context.Context, room bus.RoomID, hidden bus.Sequences) {
	r.mu.Lock()
	known := r.erased[room]
	if known == nil {
		known = map[uint64]bool{}
		r.erased[room] = known
	}
	r.mu.Unlock()
	for _, seq := range hidden.Between(1, math.MaxInt64, math.MaxInt) {
		if known[seq] {
			continue
		}
		if err := history.Remove(ctx, r.cfg.Conn, room, seq); err != nil {
			r.cfg.Log.Warn("cannot erase a deleted message yet", "room", room, "seq", seq, "err", err)
			return
		}
		known[seq] = true
	}
}

// Purge deletes the stream of an archived room with all messages. It may be repeated.
// No later room can have the same id.
func (r *Recorder) Purge(ctx context.Context, room bus.RoomID) error {
	if err := history.Drop(ctx, r.cfg.Conn, room); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.purged[room] = true
	return nil
}
