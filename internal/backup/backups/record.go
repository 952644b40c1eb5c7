package backups

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/control/rescue"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
)

// These keys are stored in the invites bucket because backups don't include it, and a restored cluster should count as
// not yet backed up. Their two tokens set them apart from the keys of invites.
const (
	recordKey       = "backup.full"
	cursorKeyPrefix = "backup.state-"
)

// rewriteInterval is the age at which an unchanged record is stored again, because its bucket drops records after a month.
const rewriteInterval = 24 * time.Hour

// Record is the cluster's history of full backups, as reported by whoever made them. It lists only complete backups.
type Record struct {
	Nodes   map[string]NodeReport `json:"nodes,omitempty"`   // scheduled backups, by node
	Offsite *bus.BackupInfo       `json:"offsite,omitempty"` // the newest off-site copy, which outlives the node that made it
	Created *bus.BackupInfo       `json:"created,omitempty"` // the last backup made by `backup create`
	Timer   *Timer                `json:"timer,omitempty"`
}

// NodeReport is the state of one node's scheduled backups.
type NodeReport struct {
	Newest      *bus.BackupInfo `json:"newest,omitempty"`
	BackupError string          `json:"backup_error,omitempty"` // why the last attempt failed
	CopyError   string          `json:"copy_error,omitempty"`   // why the last off-site copy failed
}

// Timer says that an operator runs `backup create` regularly. It is kept in the cluster, so that the loss of the timer's node is noticed.
type Timer struct {
	EverySeconds int64     `json:"every_seconds"`
	Since        time.Time `json:"since"`
}

// SetTimer records that a backup is expected once per interval. An interval of 0 means that none is expected.
func (r *Record) SetTimer(interval time.Duration, now time.Time) {
	if interval == 0 {
		r.Timer = nil
		return
	}
	if r.Timer == nil {
		r.Timer = &Timer{Since: now.UTC()}
	}
	r.Timer.EverySeconds = int64(interval.Seconds())
}

// Load returns the cluster's backup record.
func Load(ctx context.Context, nc *nats.Conn) (Record, error) {
	stored, err := load(ctx, nc, recordKey)
	if err != nil {
		return Record{}, err
	}
	return decodeRecord(stored.Data), nil
}

// decodeRecord returns an empty record if data is unreadable.
func decodeRecord(data []byte) (record Record) {
	if json.Unmarshal(data, &record) != nil {
		return Record{}
	}
	return record
}

// Update applies change to the cluster's backup record by compare-and-set, and returns the result. It writes only if
// something changed, or if the record would otherwise expire. On a conflict it retries, so change may be called more
// than once.
func Update(ctx context.Context, nc *nats.Conn, now time.Time, change func(*Record)) (Record, error) {
	for {
		stored, err := load(ctx, nc, recordKey)
		if err != nil {
			return Record{}, err
		}
		record := decodeRecord(stored.Data)

		before, _ := json.Marshal(record) // can't fail: a Record has only times, strings and numbers
		change(&record)
		after, _ := json.Marshal(record)
		needsRefresh := stored.Sequence > 0 && now.Sub(stored.Time) > rewriteInterval
		if bytes.Equal(before, after) && !needsRefresh {
			return record, nil
		}

		if _, err := store(ctx, nc, recordKey, after, stored.Sequence); bus.CodeOf(err) != bus.Conflict {
			return record, err
		}
		if err := tick.Pause(ctx, 50*time.Millisecond); err != nil {
			return Record{}, err
		}
	}
}

// StateCursor stores how far the scheduled state backups have copied. It is the counterpart of rescue.LoadStateCursor
// and rescue.StoreStateCursor, which do that for `backup state`.
type StateCursor struct {
	Conn        *nats.Conn
	Declaration *Declaration
}

// key returns the cursor's key, which depends on the backup command and recipients. An operator's own timer may copy to
// a different destination, and so may a node that missed an inventory change. If they shared one cursor, each
// destination would miss changes.
func (s StateCursor) key() string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q", s.Declaration.Command, s.Declaration.Recipients))
	return fmt.Sprintf("%s%x", cursorKeyPrefix, sum[:8])
}

// Load returns the stored cursor, which says how far the scheduled state backups have copied, with the revision to pass
// to Store. If none is stored or it can't be decoded, it returns an empty cursor, which counts as not enabled.
func (s StateCursor) Load(ctx context.Context) (cursor rescue.StateCursor, err error) {
	stored, err := load(ctx, s.Conn, s.key())
	if err != nil {
		return cursor, err
	}

	if json.Unmarshal(stored.Data, &cursor) != nil {
		cursor = rescue.StateCursor{}
	}
	cursor.Revision = stored.Sequence
	cursor.StoredAt = stored.Time
	return cursor, nil
}

// Store saves c and returns its new revision. It returns a bus.Conflict error if the stored cursor is no longer at
// c.Revision.
func (s StateCursor) Store(ctx context.Context, c rescue.StateCursor) (uint64, error) {
	data, err := json.Marshal(c)
	if err != nil {
		return 0, err
	}
	return store(ctx, s.Conn, s.key(), data, c.Revision)
}

// load returns the latest value of a backup history key. If the key is missing, it returns an empty message. The
// history is kept in the invites bucket because backups omit that bucket, so a restored cluster counts as not yet
// backed up.
func load(ctx context.Context, nc *nats.Conn, key string) (m *jetstream.RawStreamMsg, err error) {
	defer func() {
		if err != nil {
			err = bus.E(bus.Unavailable, "read the backup history: %w", err).WithHint("unibusctl cluster status")
		}
	}()

	ctx, cancel := context.WithTimeout(ctx, 2*stream.APITimeout)
	defer cancel()
	streamName := stream.Name(stream.Invites)
	subject := stream.Subject(stream.Invites, key)
	// Check first that the key exists. The server counts a request for a missing message as an API error, and every
	// node makes this request all day long.
	if subjects, err := stream.Subjects(ctx, nc, streamName, subject); err != nil || len(subjects) == 0 {
		return &jetstream.RawStreamMsg{}, err
	}

	s, err := stream.JetStream(nc).Stream(ctx, streamName)
	if err != nil {
		return nil, err
	}
	return s.GetLastMsgForSubject(ctx, subject)
}

// store writes a backup history key, and returns its new revision. It returns a bus.Conflict error if the key is no
// longer at the given revision. The history is kept in the invites bucket, because backups omit that bucket.
func store(ctx context.Context, nc *nats.Conn, key string, data []byte, revision uint64) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*stream.WriteTimeout)
	defer cancel()

	ack, err := stream.JetStream(nc).Publish(ctx, stream.Subject(stream.Invites, key), data,
		jetstream.WithExpectStream(stream.Name(stream.Invites)), jetstream.WithExpectLastSequencePerSubject(revision))
	switch {
	case stream.IsConflict(err):
		return 0, bus.E(bus.Conflict, "another node updated the backup history at the same time")
	case err != nil:
		return 0, bus.E(bus.Unavailable, "save the backup history: %w", err).WithHint("unibusctl cluster status")
	}
	return ack.Sequence, nil
}
