package rescue

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
)

// This file lets a repair update its saved copy of the users stream in the same way as a restore updates a backup.

// UsersCopy is a saved copy of the users stream.
type UsersCopy struct {
	*Snapshot // has only users, rooms and members

	lastSeq uint64 // includes barriers, which aren't records
}

// ReadUsersCopy loads a copy of the users stream that was saved at the given time.
func ReadUsersCopy(from Copy, at time.Time) (UsersCopy, error) {
	var lastSeq uint64
	records := accessRecords{}
	err := from(func(r stream.Record) error {
		lastSeq = r.Revision
		key, isInBucket := strings.CutPrefix(r.Key, stream.Subject(stream.Users, ""))
		if !isInBucket {
			return bus.E(bus.Invalid, "this is not a copy of %s: sequence %d, subject %.80q", stream.Name(stream.Users), r.Revision, r.Key)
		}
		if !strings.HasPrefix(key, stream.BarrierPrefix) {
			r.Key = key
			records[key] = r
		}
		return nil
	})

	empty := Snapshot{At: at, Level: stream.NewestLevel, Parts: []Part{{Name: PartUsers}, {Name: PartRooms}, {Name: PartMembers}}}
	return UsersCopy{empty.withAccessRecords(records), lastSeq}, err
}

// Copy returns the records for RecreateStream, with the given keys revoked at now. They keep their order, and get
// revisions above all that the old stream is known to have had.
func (c UsersCopy) Copy(revoked []bus.UserKey, now time.Time) Copy {
	records := c.accessRecords()
	for _, key := range revoked {
		records.revoke(key.Hex(), now)
	}
	for _, hook := range c.hooksToRestore(revoked, nil /* no records exist */, now) {
		if hook.KnownTo != "" {
			records.revoke(hook.Key.Hex(), now)
		}
	}

	sorted := slices.SortedFunc(maps.Values(records), func(a, b stream.Record) int { return cmp.Compare(a.Revision, b.Revision) })
	lastSeq := max(c.lastSeq, lastRevision(sorted))
	return func(each func(stream.Record) error) error {
		for i, r := range sorted {
			r.Key = stream.Subject(stream.Users, r.Key)
			r.Revision = lastSeq + uint64(i) + 1
			if err := each(r); err != nil {
				return err
			}
		}
		return nil
	}
}
