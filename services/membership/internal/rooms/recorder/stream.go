package recorder

import (
	"context"
	"math"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/room/history"
)

// Ensure prepares a room for storing messages, before its record is written. It creates the room's stream, or updates
// the limits of an existing one. hidden lists the room's deleted messages. It returns the errors of
// history.EnsureUnlessLost.
//
// If a plain room is being made durable, Ensure also subscribes to the room at once. People are already publishing
// there, and their messages must be stored from the moment that the record changes.
func (r *Recorder) Ensure(ctx context.Context, room bus.RoomID, retention bus.Retention, hidden bus.Sequences) error {
	r.mu.Lock()
	isRecording := r.rooms[room] != nil
	r.mu.Unlock()
	err := history.EnsureUnlessLost(ctx, r.cfg.Conn, r.cfg.View.State(), room, retention, hidden, r.cfg.View.Level(), isRecording)
	if err != nil {
		return err
	}

	record, _, exists := r.cfg.View.State().Room(room)
	if !exists || record.Durable {
		return nil // a new room, or one that is durable already
	}

	// The room is being made durable. Subscribe, using the new retention, which the stored record doesn't have yet.
	// Then flush, to be sure that the server has the subscription.
	record.Retention = retention
	if r.recordRoom(ctx, record) && r.cfg.Conn.FlushTimeout(streamTimeout) == nil {
		return nil
	}
	return bus.E(bus.Unavailable, "this node cannot store messages for room %s right now", room).WithHint("unibusctl cluster status")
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
	if err := r.publishJSON(protocol.StreamHeadSubject(room), protocol.StreamHead{Seq: seq, Hidden: seq}); err != nil {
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
	erased := r.erased[room]
	if erased == nil {
		erased = map[uint64]bool{}
		r.erased[room] = erased
	}
	r.mu.Unlock()

	for _, seq := range hidden.Between(1, math.MaxInt64, math.MaxInt) { // all of them
		if erased[seq] {
			continue
		}
		if err := history.Remove(ctx, r.cfg.Conn, room, seq); err != nil {
			r.cfg.Log.Warn("cannot erase a deleted message yet", "room", room, "seq", seq, "err", err)
			return
		}
		erased[seq] = true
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
