package history

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
)

// This file keeps a room from using a sequence number twice, so that cursors and idempotency keys stay valid. Whenever a
// room gets a new stream, nobody knows how far the old one had counted. The new one therefore continues at the Unix time
// in microseconds. No room stores a million messages a second, so no earlier stream has reached that number, not even
// one that was restored a moment ago. It stays below 2^53, the limit of JavaScript's numbers, until the year 2255.

// wrongClockSkip is how many numbers are skipped if the clock is behind those that a room is known to have used.
const wrongClockSkip = 1 << 40

// unusedSequence returns a sequence number that a room has never used. lastKnown is the highest one that it is known to
// have used.
func unusedSequence(now time.Time, lastKnown uint64) uint64 {
	if byClock := uint64(max(0, now.UnixMicro())); byClock > lastKnown {
		return byClock
	}
	return lastKnown + wrongClockSkip
}

// ExtentToRestore returns the extent to pass to BeginRestore for a backup whose messages have the extent saved. It skips
// the sequence numbers that the room may have used since. deleted lists the room's deleted messages, and now is the time
// by a server's clock.
//
// Below Level13, nodes of an earlier release would take the skipped numbers for lost messages. The room then only
// continues after the last deleted message, because a new message with such a number would count as deleted too.
func ExtentToRestore(saved stream.Extent, deleted bus.Sequences, level stream.Level, now time.Time) stream.Extent {
	out := saved
	out.LastSeq = max(saved.LastSeq, deleted.Last())
	if level >= stream.Level13 {
		out.LastSeq = unusedSequence(now, out.LastSeq) - 1
		out.Skipped = saved.Skipped.Union(bus.SequenceRange(saved.LastSeq+1, out.LastSeq))
	}
	if out.Messages == 0 {
		out.FirstSeq = out.LastSeq + 1
	}
	return out
}

// EnsureRestored is like Ensure, for a room that is restored without messages. A new stream skips the sequence numbers
// that the room may have used before. now is the time by a server's clock.
func EnsureRestored(ctx context.Context, nc *nats.Conn, room bus.Room, level stream.Level, now time.Time) error {
	return ensureStream(ctx, nc, room.ID, room.Retention, room.Hidden, level, ensureOptions{mayCreate: true, isRestored: true, now: now})
}

// firstSequence returns the first sequence number of a new stream, or 0 for the default. deleted lists the room's deleted
// messages.
func (o ensureOptions) firstSequence(deleted bus.Sequences, level stream.Level) uint64 {
	switch {
	case o.isRestored && level >= stream.Level13:
		return unusedSequence(o.now, deleted.Last())
	case deleted != "":
		return deleted.Last() + 1
	}
	return 0
}
