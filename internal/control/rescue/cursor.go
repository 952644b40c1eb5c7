package rescue

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/stream"
)

// A state backup is a backup of the control-plane state alone, which a timer uploads off-site whenever that state has
// changed. This file finds the changes that no such backup contains yet.

// cursorSubject is where the state backup cursor is stored. It is in the invites bucket, which no
// backup contains, because a restored cluster has not been backed up yet. Its key has two tokens,
// so that it isn't mistaken for an invite.
var cursorSubject = stream.Subject(stream.Invites, "backup.state")

// Position is a sequence number in a stream, with the stream's creation time. It is meaningless once the stream has been
// recreated.
type Position struct {
	Created  time.Time `json:"created"`
	Sequence uint64    `json:"sequence"`
}

// StateCursor records how much of the control-plane state the newest state backup contains. No access decision depends on
// it.
type StateCursor struct {
	V        int      `json:"v"`
	Records  Position `json:"records"` // users, rooms and members are copied up to here
	RoomKeys Position `json:"room_keys"`
	Digest   string   `json:"digest"` // access.Digest of the copied records

	Name    string    `json:"name,omitempty"`    // name of the newest backup file
	TakenAt time.Time `json:"taken_at,omitzero"` // the timestamp in that name

	// PendingSince is the time of the oldest change that is not yet backed up. It is set before the operator's command
	// runs, and cleared when the command succeeds. In between it is unknown which file at the destination is the
	// newest.
	PendingSince time.Time `json:"pending_since,omitzero"`
	Disabled     bool      `json:"disabled,omitempty"` // the operator has turned state backups off

	// Revision and StoredAt are the stream sequence and write time of the stored cursor. Revision is 0 if no cursor is
	// stored.
	Revision uint64    `json:"-"`
	StoredAt time.Time `json:"-"`
}

// Enabled reports whether the operator has set up state backups.
func (c StateCursor) Enabled() bool { return c.V != 0 && !c.Disabled }

// LoadStateCursor reads the cluster's record of its newest state backup. If there is none, it returns a cursor that is not
// Enabled. The result may be slightly stale, in which case a later StoreStateCursor fails. Errors have the code
// bus.Unavailable.
func LoadStateCursor(ctx context.Context, nc *nats.Conn) (StateCursor, error) {
	fail := func(err error) (StateCursor, error) {
		return StateCursor{}, bus.E(bus.Unavailable, "read the cursor of state backups: %w", err).WithHint("unibusctl cluster status")
	}

	ctx, cancel := context.WithTimeout(ctx, 2*stream.APITimeout)
	defer cancel()
	name := stream.Name(stream.Invites) // the cursor is stored in the invites bucket, which backups leave out
	// First check that the cursor exists. The server counts a request for a missing message as an error, and every node
	// calls this all day.
	switch subjects, err := stream.Subjects(ctx, nc, name, cursorSubject); {
	case err != nil:
		return fail(err)
	case len(subjects) == 0:
		return StateCursor{}, nil
	}

	invites, err := stream.JetStream(nc).Stream(ctx, name)
	if err != nil {
		return fail(err)
	}
	msg, err := invites.GetLastMsgForSubject(ctx, cursorSubject)
	if err != nil {
		return fail(err)
	}

	var cursor StateCursor
	if json.Unmarshal(msg.Data, &cursor) != nil || cursor.V != 1 {
		// The cursor is unreadable, so assume that nothing is backed up. The next state backup replaces it.
		cursor = StateCursor{V: 1, PendingSince: msg.Time}
	}
	cursor.Revision = msg.Sequence
	cursor.StoredAt = msg.Time
	return cursor, nil
}

// StoreStateCursor saves the state backup cursor c with a compare-and-set, and returns its new revision. It returns
// a bus.Conflict error if the stored cursor is no longer at c.Revision, and a bus.Unavailable error if the write fails
// otherwise.
func StoreStateCursor(ctx context.Context, nc *nats.Conn, c StateCursor) (uint64, error) {
	data, err := json.Marshal(c)
	if err != nil {
		return 0, bus.E(bus.Internal, "encode the cursor of state backups: %w", err)
	}

	ctx, cancel := context.WithTimeout(ctx, 2*stream.WriteTimeout)
	defer cancel()
	ack, err := stream.JetStream(nc).Publish(ctx, cursorSubject, data,
		jetstream.WithExpectStream(stream.Name(stream.Invites)), jetstream.WithExpectLastSequencePerSubject(c.Revision))
	switch {
	case stream.IsConflict(err):
		return 0, bus.E(bus.Conflict, "another node has moved the cursor of state backups")
	case err != nil:
		return 0, bus.E(bus.Unavailable, "store the cursor of state backups: %w", err).WithHint("unibusctl cluster status")
	}
	return ack.Sequence, nil
}

// Writes contains, for the users stream and the room keys stream, the time of the first write after a StateCursor. A zero
// time means that there was no write.
type Writes struct{ Records, RoomKeys time.Time }

// WritesAfter returns the times of the first writes that the state backup described by c does not contain. It takes a few
// small requests, regardless of cluster size. It ignores barrier (synchronization) writes and deletions of outdated room
// keys. Errors have the code bus.Unavailable.
func (c StateCursor) WritesAfter(ctx context.Context, nc *nats.Conn) (Writes, error) {
	unavailable := func(err error) error {
		return bus.E(bus.Unavailable, "look for changes since the last state backup: %w", err).
			WithHint("unibusctl cluster status")
	}

	// The users stream has many barriers, whose keys have three or more tokens. To skip them, match only the keys with
	// one or two tokens, and the membership keys.
	records, err := firstWrite(ctx, nc, stream.Users, c.Records, "*", "*.*", "member.>")
	if err != nil {
		return Writes{}, unavailable(err)
	}
	roomKeys, err := firstWrite(ctx, nc, stream.RoomKeys, c.RoomKeys, ">")
	if err != nil {
		return Writes{}, unavailable(err)
	}
	return Writes{Records: records, RoomKeys: roomKeys}, nil
}

// firstWrite returns the time of the earliest write to the bucket that follows the given position and matches one of
// the key filters, or the zero time if there is none. It ignores barrier (synchronization) writes and deletions of
// outdated room keys.
func firstWrite(ctx context.Context, nc *nats.Conn, bucket string, after Position, filters ...string) (first time.Time, err error) {
	ctx, cancel := context.WithTimeout(ctx, 5*stream.APITimeout)
	defer cancel()

	bucketStream, err := stream.JetStream(nc).Stream(ctx, stream.Name(bucket))
	if err != nil {
		return first, err
	}

	// If the stream has been recreated or has gone back, the position is meaningless, so start from the beginning.
	info := bucketStream.CachedInfo()
	if !info.Created.Equal(after.Created) || info.State.LastSeq < after.Sequence {
		after.Sequence = 0
	}

	// Find the first real write for each filter.
	for _, filter := range filters {
		for seq := after.Sequence; seq < info.State.LastSeq; {
			msg, err := bucketStream.GetMsg(ctx, seq+1, jetstream.WithGetMsgSubject(stream.Subject(bucket, filter)))
			if errors.Is(err, jetstream.ErrMsgNotFound) {
				break
			}
			if err != nil {
				return first, err
			}

			isBarrier := strings.HasPrefix(msg.Subject, stream.Subject(bucket, stream.BarrierPrefix))
			isRoomKeyDeletion := bucket == stream.RoomKeys && msg.Header.Get("KV-Operation") != ""
			if !isBarrier && !isRoomKeyDeletion {
				first = earlierTime(first, msg.Time)
				break
			}
			seq = msg.Sequence
		}
	}
	return first, nil
}

// earlierTime returns the earlier of a and b, ignoring a zero time.
func earlierTime(a, b time.Time) time.Time {
	if a.IsZero() || (!b.IsZero() && b.Before(a)) {
		return b
	}
	return a
}

// OldestChange returns the time of the oldest change that the last backup (c) doesn't contain, or the zero time if the
// backup is up to date.
//
// firstWrites holds two times: the first write after the backup to the access records (Records), and to the rooms'
// encryption keys (RoomKeys). Each is zero if there was none. state is the current state, including encryption keys. It
// must be read after firstWrites, so that it reflects those writes.
func (c StateCursor) OldestChange(firstWrites Writes, state access.State) time.Time {
	// A backup was started but hasn't succeeded. It has noted the time of the oldest change.
	if !c.PendingSince.IsZero() {
		return c.PendingSince
	}

	// Some writes to the records are routine, and change nothing worth backing up. So count them only if the state's
	// digest differs from the backup's. The first write may have been a routine one even then, so the result can be too
	// early, but never too late.
	if !firstWrites.Records.IsZero() && access.Digest(state) != c.Digest {
		return earlierTime(firstWrites.Records, firstWrites.RoomKeys)
	}
	return firstWrites.RoomKeys // writes to the room keys always count
}

// Cursor returns the StateCursor that describes a backup of this snapshot. The backup's file name is left empty.
func (s *Snapshot) Cursor() StateCursor {
	cursor := StateCursor{
		V: 1, Records: Position{Created: s.Part(PartUsers).Created},
		RoomKeys: Position{Created: s.Part(PartRoomKeys).Created},
	}

	// Find each stream's highest revision, and load the access records to compute their digest.
	table := access.NewTable(access.Keep{EncryptionKeys: true})
	for _, part := range s.Parts {
		for _, r := range part.Records {
			switch part.Stream {
			case stream.Name(stream.Users):
				_, r.Key = stream.Join(bucketByPart[part.Name], r.Key) // restore the key as it is in the shared stream
				table.Put(r)
				cursor.Records.Sequence = max(cursor.Records.Sequence, r.Revision)
			case stream.Name(stream.RoomKeys):
				cursor.RoomKeys.Sequence = max(cursor.RoomKeys.Sequence, r.Revision)
			}
		}
	}

	cursor.Digest = access.Digest(table.At(s.At, s.Level))
	return cursor
}
