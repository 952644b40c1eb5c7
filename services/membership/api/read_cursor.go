package api

import (
	"context"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/change"
	"unibus.internal/services/membership/recorder"
)

// This file finds the cursors of /read that are from before a restore. A restored room gives the
// sequence numbers of lost messages to new ones, which such a cursor would skip.

// readResult is the result of reading a room's messages from a cursor for GET /read.
type readResult struct {
	recorder.Page
	after    uint64    // the page follows this sequence
	at       time.Time // when that message was stored; zero: not known
	restored bool      // the cursor was moved back to after
	resumeAt uint64    // not 0: the cursor is refused, and its reader must continue here
	pastEnd  bool      // it is refused only because the room ends before it, which may be the reader's mistake
}

// advances reports whether the result moves the cursor forward.
func (r readResult) advances() bool { return len(r.Messages) > 0 || r.ExpiredTo > r.after }

// conflictText explains why the cursor is refused.
func (r readResult) conflictText(room bus.RoomID) string {
	if r.pastEnd {
		return fmt.Sprintf("room %s ends with message %d, before your cursor. Either from is wrong, or an older state of the room was "+
			"restored: go on with from=%d", room, r.resumeAt-1, r.resumeAt)
	}
	return fmt.Sprintf("room %s has lost its newest messages, those after %d. Newer messages may reuse their sequence numbers: "+
		"go on with from=%d", room, r.resumeAt-1, r.resumeAt)
}

// readPage reads the messages that follow the cursor in q. It then checks whether the room was restored from a backup,
// which can invalidate the cursor. Checking after the read ensures that no restore is missed. final means that the
// result will be sent even if it is empty, so the check cannot be skipped.
func (wh *webhookHandler) readPage(ctx context.Context, hook bus.User, q readQuery, final bool) (out readResult, err error) {
	room := hook.Hook.Room
	out.after = q.after
	out.at = q.at
	if q.newest {
		newest, err := wh.recorder.Latest(ctx, room, 1)
		if err != nil {
			return out, err
		}
		out.after = newest.Last
		out.at = wh.auth.cfg.Now()
		if len(newest.Messages) > 0 {
			out.at = newest.Messages[0].Time
		}
	} else if out.Page, err = wh.recorder.Messages(ctx, room, q.after, time.Time{}, recorder.MaxMessages); err != nil {
		return out, err
	}
	switch {
	case !q.at.IsZero() && !q.newest:
		return wh.rewindByTime(ctx, room, out)
	case !out.advances() && !final:
		return out, nil
	}
	if out.resumeAt, err = wh.checkSequenceCursor(ctx, hook, q); err != nil || out.resumeAt > 0 {
		return out, err
	}
	if !out.advances() && !q.newest {
		if last, back := wh.detectRollback(ctx, room, q.after); back {
			out.resumeAt = last + 1
			out.pastEnd = true
		}
	}
	return out, nil
}

// rewindByTime moves a cursor back, and reads the page again, if a message at or before the cursor's sequence was
// stored after the cursor's timestamp. That happens when a restored room reuses sequence numbers.
func (wh *webhookHandler) rewindByTime(ctx context.Context, room bus.RoomID, r readResult) (readResult, error) {
	newer, err := wh.recorder.Messages(ctx, room, 0, r.at.Add(1), 1)
	switch {
	case err != nil:
		return r, err
	case len(newer.Messages) == 0 && len(r.Messages) > 0 && r.Messages[0].Time.After(r.at):
		return r, bus.E(bus.Unavailable, "a replica of room %s is still catching up", room)
	case len(newer.Messages) == 0 || newer.Messages[0].Seq > r.after:
		return r, nil
	}
	r.after = newer.Messages[0].Seq - 1
	r.restored = true
	r.Page, err = wh.recorder.Messages(ctx, room, r.after, time.Time{}, recorder.MaxMessages)
	return r, err
}

// checkSequenceCursor validates a read cursor that has a sequence number but no timestamp. It returns 0 if the cursor
// is valid, and otherwise the sequence at which the reader must resume. A sequence alone does not show whether it
// predates a restore from backup. After a restore, all sequences past the end of the backup are therefore rejected
// until the hook has read once from that point.
func (wh *webhookHandler) checkSequenceCursor(ctx context.Context, hook bus.User, q readQuery) (resume uint64, err error) {
	room := hook.Hook.Room
	store := wh.auth.cfg.Store
	created, last, err := wh.recorder.StreamCreated(ctx, room)
	if err != nil || !created.After(hook.CreatedAt) || wh.auth.cfg.Now().Sub(created) > change.RewindTTL {
		return 0, err
	}
	if done, err := change.HasRewound(ctx, store, hook.Key, created); err != nil || done {
		return 0, err
	}
	first, err := wh.recorder.Messages(ctx, room, 0, created, 1)
	if err != nil {
		return 0, err
	}
	resume = last + 1
	if len(first.Messages) > 0 {
		resume = first.Messages[0].Seq
	}
	if q.after >= resume && !q.newest {
		return resume, nil
	}
	return 0, change.Rewound(ctx, store, hook.Key, created)
}
