package roomkeys

import (
	"context"
	"slices"
	"sort"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/change"
	"unibus.internal/bus/stream"
)

// latecomers is how long after its end an epoch may still be in what a room stores anew. A
// client uses an old key for five minutes at most; the rest is for programs and machines that
// sleep in the middle of it.
const latecomers = 7 * 24 * time.Hour

// Oldest describes the oldest message or file that a room stores.
type Oldest struct {
	At    time.Time // when it was stored; zero: there is none
	Epoch uint64    // of the oldest message, as it says itself; 0: unknown
}

// Forget removes the keys of a room that nobody can use any more, and returns the number of
// records: everything of a purged room, and otherwise the envelopes of epochs from before
// anything that the room stores. All rosters stay. Each one proves who could sign the next,
// and a client that was away follows them. If oldest fails, nothing is removed.
//
// It does nothing before level 7: see change.Keys.
func Forget(ctx context.Context, store *change.Store, room bus.Room, oldest func(context.Context) (Oldest, error)) (int, error) {
	filter := string(room.ID) + ".*.*"
	switch {
	case room.Gone():
		filter = string(room.ID) + ".>"
	case room.Returns: // a restore writes them
		return 0, nil
	}
	// The keys come first: a restore writes messages before their keys.
	keys, err := change.Keys(ctx, store, stream.RoomKeys, filter)
	if err == nil && !room.Gone() && len(keys) > 0 {
		var stored Oldest
		var first uint64
		if stored, err = oldest(ctx); err == nil {
			first, err = firstUsed(ctx, store, room.ID, stored)
		}
		keys = slices.DeleteFunc(keys, func(key string) bool { return epochOf(key) >= first })
	}
	if err != nil {
		return 0, err
	}
	return len(keys), change.Vanish(ctx, store, stream.RoomKeys, keys)
}

// epochOf returns the epoch in the key of an envelope. An unknown key is never outdated.
func epochOf(key string) uint64 {
	_, rest, _ := strings.Cut(key, ".")
	epoch, _, _ := strings.Cut(rest, ".")
	n, err := strconv.ParseUint(epoch, 10, 64)
	if err != nil {
		return 1<<64 - 1
	}
	return n
}

// firstUsed returns the first epoch whose key somebody may need. Time and epoch of what is stored
// can both be too late: a conversion of old data writes messages again, and a member can name
// any epoch. So the earlier one counts.
func firstUsed(ctx context.Context, from records, room bus.RoomID, stored Oldest) (uint64, error) {
	epochs := shelfOf(from, room)
	newest, err := epochs.newest(ctx)
	for err == nil && newest != nil && !newest.Complete { // until the next epoch, members use the one before it
		newest, err = epochs.epoch(ctx, newest.Epoch-1)
	}
	if err != nil || newest == nil {
		return 0, err
	}
	begun := func(epoch uint64) (at time.Time) {
		var e *epochRecord
		if err == nil {
			e, err = epochs.earlier(ctx, epoch)
		}
		if err == nil {
			at = e.CreatedAt
		}
		return at
	}
	since := newest.CreatedAt
	if !stored.At.IsZero() && stored.At.Before(since) {
		since = stored.At
	}
	if 0 < stored.Epoch && stored.Epoch < newest.Epoch {
		if at := begun(stored.Epoch); at.Before(since) {
			since = at
		}
	}
	since = since.Add(-latecomers)
	before := sort.Search(int(newest.Epoch)-1, func(i int) bool { return begun(uint64(i) + 2).After(since) }) //nolint:gosec // the API allows 1,000,000,000
	return uint64(before) + 1, err                                                                            //nolint:gosec // not negative
}
