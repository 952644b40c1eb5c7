package webhook

import (
	"context"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
	"unibus.internal/services/membership/internal/rooms/recorder"
)

// This file detects /read cursors that would skip new messages, because the room has gone back to an older state and
// reuses sequence numbers. That happens if the nodes' disks are rolled back, or if a backup is restored below storage
// format level 13. From that level on, a restore skips the used numbers, and cursors stay valid.

// readResult is the result of reading a room's messages from a cursor for GET /read.
type readResult struct {
	recorder.Page
	after    uint64    // the page starts after this sequence
	at       time.Time // when the message at after was stored; zero if unknown
	restored bool      // the cursor was moved back, because the room was restored
	resumeAt uint64    // if not 0, the cursor is rejected, and the reader must continue from this sequence
	pastEnd  bool      // the cursor is rejected only because the room ends before it, which may be the reader's mistake
}

// advances reports whether the result moves the cursor forward.
func (r readResult) advances() bool { return len(r.Messages) > 0 || r.ExpiredTo > r.after }

// conflictText explains why the cursor is rejected.
func (r readResult) conflictText(room bus.RoomID) string {
	if r.pastEnd {
		return fmt.Sprintf("room %s ends with message %d, before your cursor. Either from is wrong, or an older state of the room was "+
			"restored: go on with from=%d", room, r.resumeAt-1, r.resumeAt)
	}
	return fmt.Sprintf("room %s has lost its newest messages, those after %d. Newer messages may reuse their sequence numbers: "+
		"go on with from=%d", room, r.resumeAt-1, r.resumeAt)
}

// readPage reads the messages that follow the reader's cursor q, in the room of a read token. tokenUser is the user
// record of that token, which is stored like a webhook's.
//
// It then checks whether the room was restored from a backup, which can invalidate the cursor. Checking after the read
// ensures that no restore is missed. isFinal means that the result will be sent even if it is empty. Without it, an
// empty result makes the caller wait and try again.
func (handler *Handler) readPage(ctx context.Context, tokenUser record.User, q readQuery, isFinal bool) (out readResult, err error) {
	room := tokenUser.Hook.Room
	out, err = handler.readAtCursor(ctx, room, q)
	if err != nil {
		return out, err
	}

	// Check for a restore.
	switch {
	case !q.at.IsZero() && !q.newest: // a cursor with a timestamp reveals a restore exactly, so nothing more is needed
		return handler.rewindByTime(ctx, room, out)
	case !out.advances() && !isFinal: // the page is empty and won't be sent, so leave the check to a later try
		return out, nil
	}

	// The cursor is only a sequence number. A non-zero resumeAt rejects it, and tells the reader where to continue.
	out.resumeAt, err = handler.checkSequenceCursor(ctx, tokenUser, q)
	if err != nil || out.resumeAt > 0 {
		return out, err
	}

	// An empty page may mean that the cursor lies beyond the end of the room. Reject that too.
	if !out.advances() && !q.newest {
		if lastSeq, isPastEnd := handler.roomEndsBefore(ctx, room, q.after); isPastEnd {
			out.resumeAt = lastSeq + 1
			out.pastEnd = true
		}
	}
	return out, nil
}

// readAtCursor reads the messages that follow the cursor q. For from=new it returns no messages, only a cursor at the end
// of the room.
func (handler *Handler) readAtCursor(ctx context.Context, room bus.RoomID, q readQuery) (out readResult, err error) {
	out = readResult{after: q.after, at: q.at}
	if !q.newest {
		out.Page, err = handler.recorder.Messages(ctx, room, q.after, time.Time{} /* any time */, recorder.MaxMessages)
		return out, err
	}

	newest, err := handler.recorder.Latest(ctx, room, 1)
	if err != nil {
		return out, err
	}
	out.after = newest.Last
	out.at = handler.now()
	if len(newest.Messages) > 0 {
		out.at = newest.Messages[0].Time
	}
	return out, nil
}

// rewindByTime checks a cursor that has both a sequence (r.after) and a timestamp (r.at). If a message at or before
// that sequence was stored after the timestamp, the room was restored from a backup and has reused sequence numbers.
// rewindByTime then moves the cursor back to that message and reads the page again. Otherwise it returns r unchanged.
func (handler *Handler) rewindByTime(ctx context.Context, room bus.RoomID, r readResult) (readResult, error) {
	// Find the first message that was stored after the cursor's timestamp.
	newer, err := handler.recorder.Messages(ctx, room, 0 /* any sequence */, r.at.Add(1), 1 /* limit */)
	switch {
	case err != nil:
		return r, err
	case len(newer.Messages) == 0 && len(r.Messages) > 0 && r.Messages[0].Time.After(r.at):
		// The page has a newer message that this second read didn't find, so the read went to a lagging replica.
		return r, bus.E(bus.Unavailable, "a replica of room %s is still catching up", room)
	case len(newer.Messages) == 0 || newer.Messages[0].Seq > r.after:
		return r, nil // the cursor is still valid
	}

	r.after = newer.Messages[0].Seq - 1
	r.restored = true
	r.Page, err = handler.recorder.Messages(ctx, room, r.after, time.Time{} /* any time */, recorder.MaxMessages)
	return r, err
}

// checkSequenceCursor validates a read cursor that has a sequence number but no timestamp. It returns 0 if the cursor
// is valid, and otherwise the sequence at which the reader must resume. tokenUser is the user record of the read token,
// which is stored like a webhook's.
//
// After a restore below level 13, a room reuses sequence numbers. Suppose that the backup ends at 100. The cursor from=121
// may predate the restore, and would then skip the new messages 101 to 120. So every cursor above 101 is rejected
// until the reader has rewound, by reading once from 101 or earlier. This function stores that fact in the cluster when
// it happens.
func (handler *Handler) checkSequenceCursor(ctx context.Context, tokenUser record.User, q readQuery) (resume uint64, err error) {
	room := tokenUser.Hook.Room
	store := handler.store

	// A restore creates the room's stream anew. So there has been none in the token's lifetime unless the stream is
	// newer than the token. Also ignore a restore so old that the record of the reader's rewind may have expired.
	streamCreated, lastSeq, err := handler.recorder.MayReuseSince(ctx, room)
	if err != nil || !streamCreated.After(tokenUser.CreatedAt) || handler.now().Sub(streamCreated) > change.RewindTTL {
		return 0, err
	}
	if hasRewound, err := change.HasRewound(ctx, store, tokenUser.Key, streamCreated); err != nil || hasRewound {
		return 0, err
	}

	// Find the end of the backup: it precedes the first message that was stored in the new stream.
	firstSinceRestore, err := handler.recorder.Messages(ctx, room, 0 /* any sequence */, streamCreated, 1 /* limit */)
	if err != nil {
		return 0, err
	}
	resume = lastSeq + 1
	if len(firstSinceRestore.Messages) > 0 {
		resume = firstSinceRestore.Messages[0].Seq
	}

	if q.after >= resume && !q.newest { // a reader that asks for the newest position has no old cursor
		return resume, nil
	}

	// The reader has now rewound. Write that down, so that its later cursors are accepted.
	return 0, change.Rewound(ctx, store, tokenUser.Key, streamCreated)
}
