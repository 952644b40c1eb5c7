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
	"unibus.internal/bus/rescue"
	"unibus.internal/bus/stream"
)

// These keys are in the bucket of invites, which no backup contains: a restored cluster has not been backed up yet. They have two
// tokens, so older builds pass over them.
const (
	recordKey       = "backup.full"
	cursorKeyPrefix = "backup.state-"
)

// MinLevel is the level from which a cluster has a Record.
const MinLevel = stream.Level8

// rewriteInterval is the age at which an unchanged record is stored again, because its bucket drops records after a month.
const rewriteInterval = 24 * time.Hour

// Record is what the makers of full backups have told the cluster. It has only complete backups.
type Record struct {
	Nodes   map[string]NodeReport `json:"nodes,omitempty"`   // of declared backups
	Offsite *bus.BackupInfo       `json:"offsite,omitempty"` // it outlives the node that has made it
	Created *bus.BackupInfo       `json:"created,omitempty"` // the last one of `backup create`
	Timer   *Timer                `json:"timer,omitempty"`
}

// NodeReport is the state of one node's declared backups.
type NodeReport struct {
	Newest      *bus.BackupInfo `json:"newest,omitempty"`
	BackupError string          `json:"backup_error,omitempty"` // of the last attempt
	CopyError   string          `json:"copy_error,omitempty"`
}

// Timer says that an operator runs `backup create` regularly. It is kept in the cluster, so that the loss of the timer's node is noticed.
type Timer struct {
	EverySeconds int64     `json:"every_seconds"`
	Since        time.Time `json:"since"`
}

// SetTimer notes that a backup is expected in each interval, or with 0 that none is.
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

// Update applies change to the cluster's record by compare-and-set, and returns the result. It writes only if something differs,
// or if the record would otherwise expire.
func Update(ctx context.Context, nc *nats.Conn, now time.Time, change func(*Record)) (Record, error) {
	for {
		m, err := load(ctx, nc, recordKey)
		if err != nil {
			return Record{}, err
		}
		var r Record
		if json.Unmarshal(m.Data, &r) != nil {
			r = Record{}
		}
		before, _ := json.Marshal(r) // it has only times, texts and numbers
		change(&r)
		after, _ := json.Marshal(r)
		isOld := m.Sequence > 0 && now.Sub(m.Time) > rewriteInterval
		if bytes.Equal(before, after) && !isOld {
			return r, nil
		}
		if _, err := store(ctx, nc, recordKey, after, m.Sequence); bus.CodeOf(err) != bus.Conflict {
			return r, err
		}
		if err := stream.Pause(ctx, 50*time.Millisecond); err != nil {
			return Record{}, err
		}
	}
}

// StateCursor stores how much the declared state backups have copied, as rescue.LoadStateCursor and rescue.StoreStateCursor do
// for `backup state`.
type StateCursor struct {
	Conn        *nats.Conn
	Declaration *Declaration
}

// key differs for each command and recipients. An operator's own timer may copy to another place, and so may a node that has missed
// a change of the inventory. With one cursor for all, each place would miss changes.
func (s StateCursor) key() string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q", s.Declaration.Command, s.Declaration.Recipients))
	return fmt.Sprintf("%s%x", cursorKeyPrefix, sum[:8])
}

// Load returns a cursor that is not enabled if none is stored.
func (s StateCursor) Load(ctx context.Context) (c rescue.StateCursor, err error) {
	m, err := load(ctx, s.Conn, s.key())
	if err != nil {
		return c, err
	}
	if json.Unmarshal(m.Data, &c) != nil {
		c = rescue.StateCursor{}
	}
	c.Revision = m.Sequence
	c.StoredAt = m.Time
	return c, nil
}

// Store returns the new revision, or a bus.Conflict error if the stored cursor is no longer at c.Revision.
func (s StateCursor) Store(ctx context.Context, c rescue.StateCursor) (uint64, error) {
	data, err := json.Marshal(c)
	if err != nil {
		return 0, err
	}
	return store(ctx, s.Conn, s.key(), data, c.Revision)
}

// load returns an empty message if the key is missing.
func load(ctx context.Context, nc *nats.Conn, key string) (m *jetstream.RawStreamMsg, err error) {
	defer func() {
		if err != nil {
			err = bus.E(bus.Unavailable, "read the backup history: %w", err).WithHint("unibusctl cluster status")
		}
	}()
	ctx, cancel := context.WithTimeout(ctx, 2*stream.APITimeout)
	defer cancel()
	name := stream.Name(stream.Invites)
	subject := stream.Subject(stream.Invites, key)
	// The server counts a request for a missing message as an error, and every node asks all day.
	if subjects, err := stream.Subjects(ctx, nc, name, subject); err != nil || len(subjects) == 0 {
		return &jetstream.RawStreamMsg{}, err
	}
	s, err := stream.JetStream(nc).Stream(ctx, name)
	if err != nil {
		return nil, err
	}
	return s.GetLastMsgForSubject(ctx, subject)
}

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
