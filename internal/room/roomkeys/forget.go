package roomkeys

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/natsd/stream"
)

// keyGracePeriod is how long new messages may still use a room key after it has been replaced. Clients use an old key
// for at most five minutes. The rest of the period allows for suspended applications and hosts.
const keyGracePeriod = 7 * 24 * time.Hour

// OldestContent describes the oldest message or file that a room stores.
type OldestContent struct {
	At    time.Time // when it was stored; zero: there is none
	Epoch uint64    // the epoch that the oldest message claims; 0: unknown
}

// PruneKeys deletes the stored key material that an encrypted room no longer needs, and returns the number of records
// deleted.
//
// Each generation (epoch) of the room's key has a signed member list, and a copy of the key encrypted for each member
// (an envelope). For a purged room, all of that is deleted. Otherwise only envelopes are, for the epochs before the
// room's oldest content, which findOldest reports. The member lists stay, because each proves who could sign the next,
// and a client that was offline verifies that chain.
func PruneKeys(ctx context.Context, store *change.Store, room bus.Room, findOldest func(context.Context) (OldestContent, error)) (int, error) {
	// Envelopes are stored under <room>.<epoch>.<suffix>, and member lists under <room>.<epoch>. By default, match only
	// envelopes.
	filter := string(room.ID) + ".*.*"
	switch {
	case room.MustPurge(): // the room is archived, and its data must be deleted
		filter = string(room.ID) + ".>"
	case room.Returns: // a restore from backup is writing the room's keys, so leave them alone
		return 0, nil
	}

	// List the candidates before looking at the content. A restore writes messages before their keys, so the messages
	// of every listed key are then already there.
	keysToDelete, err := change.Keys(ctx, store, stream.RoomKeys, filter)
	if err != nil {
		return 0, err
	}

	// Take the epochs that are still needed off the list.
	if !room.MustPurge() && len(keysToDelete) > 0 {
		oldestContent, err := findOldest(ctx)
		if err != nil {
			return 0, err
		}
		firstNeeded, err := firstNeededEpoch(ctx, store, room.ID, oldestContent)
		if err != nil {
			return 0, err
		}
		keysToDelete = slices.DeleteFunc(keysToDelete, func(key string) bool { return epochFromKey(key) >= firstNeeded })
	}

	return len(keysToDelete), change.WriteTombstones(ctx, store, stream.RoomKeys, keysToDelete)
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

// firstNeededEpoch returns the oldest epoch (generation of the room key) that may be needed to decrypt the room's
// stored content. oldest describes the oldest of that content. It returns 0 if the room has no complete epoch.
//
// For example, epochs 1, 2 and 3 began in January, March and June, and the oldest message is from late April. Epoch 1
// was replaced well before that, so the result is 2.
func firstNeededEpoch(ctx context.Context, reader recordReader, room bus.RoomID, oldest OldestContent) (uint64, error) {
	epochs := newEpochStore(reader, room)

	// Find the epoch that is in use: the newest one whose key was stored for all members.
	newest, err := epochs.newestEpoch(ctx)
	for err == nil && newest != nil && !newest.Complete {
		newest, err = epochs.getEpoch(ctx, newest.Epoch-1)
	}
	if err != nil || newest == nil {
		return 0, err
	}

	// Work out since when keys are needed: the earliest of three times. The first is the start of the epoch in use.
	neededSince := newest.CreatedAt

	// The second is when the oldest content was stored. That alone could be too late, because converting old data
	// stores messages again.
	if !oldest.At.IsZero() && oldest.At.Before(neededSince) {
		neededSince = oldest.At
	}

	// The third is the start of the epoch that the oldest message names. That alone could be too late as well, because
	// a sender can name any epoch.
	if 0 < oldest.Epoch && oldest.Epoch < newest.Epoch {
		named, err := epochs.requireEpoch(ctx, oldest.Epoch)
		if err != nil {
			return 0, err
		}
		if named.CreatedAt.Before(neededSince) {
			neededSince = named.CreatedAt
		}
	}

	// Senders may use a key for a while after it is replaced, so go back further.
	return epochs.epochAt(ctx, neededSince.Add(-keyGracePeriod), newest.Epoch)
}

// epochAt returns the epoch that was in use at the time at: the first one that hadn't been replaced by then. It
// considers the epochs from 1 to newest, by binary search.
func (s *epochStore) epochAt(ctx context.Context, at time.Time, newest uint64) (uint64, error) {
	low, high := uint64(1), newest
	for low < high {
		middle := (low + high) / 2
		successor, err := s.requireEpoch(ctx, middle+1)
		if err != nil {
			return 0, err
		}
		if successor.CreatedAt.After(at) {
			high = middle
		} else {
			low = middle + 1
		}
	}
	return low, nil
}
