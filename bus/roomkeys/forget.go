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

// keyGracePeriod is how long after an epoch has ended new messages may still use its key. A client uses an old key for five
// minutes at most; the rest allows for programs and machines that are suspended meanwhile.
const keyGracePeriod = 7 * 24 * time.Hour

// OldestContent describes the oldest message or file that a room stores.
type OldestContent struct {
	At    time.Time // when it was stored; zero: there is none
	Epoch uint64    // the epoch that the oldest message claims; 0: unknown
}

// PruneKeys deletes a room's keys that nobody can use any more, and returns the number of records: everything of a purged
// room, and otherwise the envelopes of epochs older than anything the room stores. Rosters are kept, because each
// proves who could sign the next, and a client that was offline verifies that chain. If oldest fails, nothing is
// deleted.
//
// It does nothing before level 7: see change.Keys.
func PruneKeys(ctx context.Context, store *change.Store, room bus.Room, oldest func(context.Context) (OldestContent, error)) (int, error) {
	filter := string(room.ID) + ".*.*"
	switch {
	case room.MustPurge():
		filter = string(room.ID) + ".>"
	case room.Returns: // a restore writes them
		return 0, nil
	}
	// The keys come first: a restore writes messages before their keys.
	keys, err := change.Keys(ctx, store, stream.RoomKeys, filter)
	if err == nil && !room.MustPurge() && len(keys) > 0 {
		var stored OldestContent
		var first uint64
		if stored, err = oldest(ctx); err == nil {
			first, err = firstNeededEpoch(ctx, store, room.ID, stored)
		}
		keys = slices.DeleteFunc(keys, func(key string) bool { return epochFromKey(key) >= first })
	}
	if err != nil {
		return 0, err
	}
	return len(keys), change.WriteTombstones(ctx, store, stream.RoomKeys, keys)
}

// epochFromKey returns the epoch in the key of an envelope. An unknown key is never outdated.
func epochFromKey(key string) uint64 {
	_, rest, _ := strings.Cut(key, ".")
	epoch, _, _ := strings.Cut(rest, ".")
	n, err := strconv.ParseUint(epoch, 10, 64)
	if err != nil {
		return 1<<64 - 1
	}
	return n
}

// firstNeededEpoch returns the oldest epoch whose key may still be needed. Both the time and the epoch of the oldest stored
// item can be too late: a conversion of old data rewrites messages, and a member can claim any epoch. So the earlier of
// the two counts.
func firstNeededEpoch(ctx context.Context, from recordReader, room bus.RoomID, stored OldestContent) (uint64, error) {
	epochs := newEpochStore(from, room)
	newest, err := epochs.newestEpoch(ctx)
	for err == nil && newest != nil && !newest.Complete { // until the next epoch, members use the one before it
		newest, err = epochs.getEpoch(ctx, newest.Epoch-1)
	}
	if err != nil || newest == nil {
		return 0, err
	}
	begun := func(epoch uint64) (at time.Time) {
		var e *epochRecord
		if err == nil {
			e, err = epochs.requireEpoch(ctx, epoch)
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
	since = since.Add(-keyGracePeriod)
	before := sort.Search(int(newest.Epoch)-1, func(i int) bool { return begun(uint64(i) + 2).After(since) }) //nolint:gosec // the API allows 1,000,000,000
	return uint64(before) + 1, err                                                                            //nolint:gosec // not negative
}
