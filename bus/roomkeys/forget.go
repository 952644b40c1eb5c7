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

// keyGracePeriod is how long new messages may still use a room key after it has been replaced. Clients use an old key for
// at most five minutes. The rest of the period allows for suspended programs and machines.
const keyGracePeriod = 7 * 24 * time.Hour

// OldestContent describes the oldest message or file that a room stores.
type OldestContent struct {
	At    time.Time // when it was stored; zero: there is none
	Epoch uint64    // the epoch that the oldest message claims; 0: unknown
}

// PruneKeys deletes the key records of an encrypted room that are no longer needed, and returns their number. For a purged
// room, it deletes all of them. Otherwise it deletes the encrypted keys (envelopes) of epochs older than the room's oldest
// content, which oldest reports. If oldest fails, nothing is deleted.
//
// Signed member lists (rosters) are kept. Each proves who could sign the next, and a client that was offline verifies that
// chain. PruneKeys does nothing below storage level 7: see change.Keys.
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

// epochFromKey parses the epoch number from a KV key of the form <room>.<epoch>.<suffix>. For a malformed key it returns
// the maximum value, so that the record is never pruned.
func epochFromKey(key string) uint64 {
	_, rest, _ := strings.Cut(key, ".")
	epoch, _, _ := strings.Cut(rest, ".")
	n, err := strconv.ParseUint(epoch, 10, 64)
	if err != nil {
		return 1<<64 - 1
	}
	return n
}

// firstNeededEpoch returns the oldest epoch (key generation) whose room key may still be needed for the stored content. It
// uses the earlier of stored.At and the start of stored.Epoch, because either can be too late: a data conversion rewrites
// messages, and a member can claim any epoch.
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
	before := sort.Search(int(newest.Epoch)-1, func(i int) bool { return begun(uint64(i) + 2).After(since) })
	return uint64(before) + 1, err
}
