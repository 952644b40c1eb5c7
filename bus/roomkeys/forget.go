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

// keyGracePeriod is how long new messages may still use a room key after it has been replaced. Clients use an old key
// for at most five minutes. The rest of the period allows for suspended applications and hosts.
const keyGracePeriod = 7 * 24 * time.Hour

// OldestContent describes the oldest message or file that a room stores.
type OldestContent struct {
	At    time.Time // when it was stored; zero: there is none
	Epoch uint64    // the epoch that the oldest message claims; 0: unknown
}

// PruneKeys deletes the key records of an encrypted room that are no longer needed, and returns their number. For a
// purged room, it deletes all of them. Otherwise it deletes the members' encrypted room keys (envelopes) for the key
// generations (epochs) that predate the room's oldest content, which findOldest reports. If findOldest fails, nothing
// is deleted.
//
// Signed member lists (rosters) are kept. Each proves who could sign the next, and a client that was offline verifies
// that chain. PruneKeys does nothing below storage level 7: see change.Keys.
func PruneKeys(ctx context.Context, store *change.Store, room bus.Room, findOldest func(context.Context) (OldestContent, error)) (int, error) {
	// Envelopes are stored under <room>.<epoch>.<suffix>, and rosters under <room>.<epoch>.
	filter := string(room.ID) + ".*.*"
	switch {
	case room.MustPurge(): // the room is archived, and its data must be deleted
		filter = string(room.ID) + ".>"
	case room.Returns: // the room is being restored, which writes its key records
		return 0, nil
	}
	// List the key records before looking at the content. A restore writes messages before their keys, so the messages
	// of every listed key are then already there.
	recordKeys, err := change.Keys(ctx, store, stream.RoomKeys, filter)
	if err == nil && !room.MustPurge() && len(recordKeys) > 0 {
		var oldestContent OldestContent
		var firstNeeded uint64
		if oldestContent, err = findOldest(ctx); err == nil {
			firstNeeded, err = firstNeededEpoch(ctx, store, room.ID, oldestContent)
		}
		recordKeys = slices.DeleteFunc(recordKeys, func(key string) bool { return epochFromKey(key) >= firstNeeded })
	}
	if err != nil {
		return 0, err
	}

	return len(recordKeys), change.WriteTombstones(ctx, store, stream.RoomKeys, recordKeys)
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

// firstNeededEpoch returns the oldest epoch (generation of the room key) that the room's stored content may still need.
// oldest describes the oldest of that content. It returns 0 if the room has no complete epoch.
func firstNeededEpoch(ctx context.Context, reader recordReader, room bus.RoomID, oldest OldestContent) (uint64, error) {
	epochs := newEpochStore(reader, room)
	newest, err := epochs.newestEpoch(ctx)
	for err == nil && newest != nil && !newest.Complete { // members keep using the epoch before an incomplete one
		newest, err = epochs.getEpoch(ctx, newest.Epoch-1)
	}
	if err != nil || newest == nil {
		return 0, err
	}

	// startOf returns when an epoch was created. It keeps the first failure in err, which is returned at the end.
	startOf := func(epoch uint64) (at time.Time) {
		var record *epochRecord
		if err == nil {
			record, err = epochs.requireEpoch(ctx, epoch)
		}
		if err == nil {
			at = record.CreatedAt
		}
		return at
	}

	// Find when the oldest content was written. Use the earlier of its storage time and the start of the epoch that it
	// claims, because either can be too late: a data conversion rewrites messages, and a member can claim any epoch.
	cutoff := newest.CreatedAt
	if !oldest.At.IsZero() && oldest.At.Before(cutoff) {
		cutoff = oldest.At
	}
	if 0 < oldest.Epoch && oldest.Epoch < newest.Epoch {
		if at := startOf(oldest.Epoch); at.Before(cutoff) {
			cutoff = at
		}
	}

	// A key stays in use for a while after it is replaced.
	cutoff = cutoff.Add(-keyGracePeriod)

	// An epoch is needed if its successor started after the cutoff. Index i stands for epoch i+1, whose successor is
	// i+2.
	unneededCount := sort.Search(int(newest.Epoch)-1, func(i int) bool {
		return startOf(uint64(i) + 2).After(cutoff)
	})
	return uint64(unneededCount) + 1, err
}
