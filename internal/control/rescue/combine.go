package rescue

import (
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
)

// Combine merges a full backup with state, a later backup of the same cluster that has only the records (such as users,
// rooms and members). It returns the records to restore along with the full backup's messages and files. Both snapshots
// must have passed Check. It returns a bus.Invalid error if state is from another cluster or is older than full,
// because it could then bring back access that had been removed.
func Combine(full, state *Snapshot) (*Snapshot, error) {
	if !sameCluster(full, state) {
		return nil, bus.E(bus.Invalid,
			"the two backups don't match: the state backup is from another cluster (a restored cluster counts as a new one)").
			WithHint("use a state backup and a backup of the same cluster; or restore the newer file alone, and then the older one with --merge")
	}
	if isOlder(state, full) {
		return nil, bus.E(bus.Invalid, "the state backup of %s is older than the backup of %s",
			state.At.UTC().Format(time.RFC3339), full.At.UTC().Format(time.RFC3339)).
			WithHint("use a newer state backup; if there is none, nothing has changed since the backup: leave out --state-backup")
	}

	// Use state's records, but keep the older room keys that the full backup's messages need.
	combined := *state
	combined.Parts = slices.Clone(state.Parts)
	combined.Part(PartRoomKeys).Records = withOutdatedEnvelopes(state, full)
	return &combined, nil
}

// sameCluster reports whether two snapshots come from the same cluster, by comparing stream creation times. One match is
// enough, because a repair recreates a single stream. Comparing signers would not work, because copies of a cluster share
// their keys.
func sameCluster(a, b *Snapshot) bool {
	return slices.ContainsFunc(a.Parts, func(p Part) bool {
		other := b.Part(p.Name)
		return other != nil && !p.Created.IsZero() && p.Created.Equal(other.Created)
	})
}

// isOlder reports whether snapshot a is older than b, meaning that it is missing something that b has. Users, rooms and
// members are never removed, so a later snapshot has each of them at the same or a higher revision. The timestamps come
// from different clocks, so they decide only if all revisions are equal.
func isOlder(a, b *Snapshot) bool {
	aHasNewer := false
	for _, name := range []string{PartUsers, PartRooms, PartMembers} {
		recordsA := recordsByKey(a.Part(name))
		recordsB := recordsByKey(b.Part(name))

		// a is older if it lacks a record of b, has an earlier revision of it, or has other content at the same
		// revision. A nil Value marks a deleted key.
		for key, recordB := range recordsB {
			recordA := recordsA[key]
			diverges := recordA.Revision == recordB.Revision && !sameValue(recordA, recordB)
			if recordB.Value != nil && (recordA.Revision < recordB.Revision || diverges) {
				return true
			}
		}

		for key, recordA := range recordsA {
			aHasNewer = aHasNewer || recordA.Revision > recordsB[key].Revision
		}
	}

	return !aHasNewer && a.At.Before(b.At)
}

func recordsByKey(p *Part) map[string]stream.Record {
	out := make(map[string]stream.Record, len(p.Records))
	for _, r := range p.Records {
		out[r.Key] = r
	}
	return out
}

// withOutdatedEnvelopes merges the room key records of two backups: state, a recent one without messages, and full, an
// older one with messages. It returns state's records, plus the envelopes (room keys encrypted for one member) that
// only full has.
//
// The cluster deleted those envelopes along with the last message that needed them, but the restore brings such
// messages back. An old envelope reveals nothing that its member couldn't read at the time.
func withOutdatedEnvelopes(state, full *Snapshot) []stream.Record {
	isUnpurged := map[bus.RoomID]bool{}
	for _, room := range state.UnpurgedRooms() {
		isUnpurged[room.ID] = true
	}

	// Add the envelopes that state lacks or has marked as deleted, except for purged rooms. A record's key starts with
	// the room ID, and an envelope's key has three tokens.
	keys := recordsByKey(state.Part(PartRoomKeys))
	for _, r := range full.Part(PartRoomKeys).Records {
		room, _, _ := strings.Cut(r.Key, ".")
		if isEnvelope := strings.Count(r.Key, ".") == 2; isEnvelope && isUnpurged[bus.RoomID(room)] && keys[r.Key].Value == nil {
			keys[r.Key] = r
		}
	}

	records := make([]stream.Record, 0, len(keys))
	for _, r := range keys {
		records = append(records, r)
	}
	sortRecords(records)
	return records
}
