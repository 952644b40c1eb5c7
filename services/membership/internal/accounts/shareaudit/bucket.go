package shareaudit

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
)

// recordSubject is in the invites bucket, which isn't backed up, so a restored cluster audits its shares again in its
// new audit log. The key has two tokens, so that it can't be mistaken for an invite.
var recordSubject = stream.Subject(stream.Invites, "shares.audited")

type storedRecord struct {
	V    int      `json:"v"`
	Rows []string `json:"shares"`
}

// Bucket is the Store of a cluster. Conn must be in account CTRL.
type Bucket struct{ Conn *nats.Conn }

// Load returns the stored list of shares that have been written to the audit log, or an empty Record if there is none.
// Shares that can't be decoded are left out, and so are audited again. Load implements Store.
func (b Bucket) Load(ctx context.Context) (Record, error) {
	name := stream.Name(stream.Invites)
	// Check that the record exists first. The server counts a request for a missing message as an error, and most
	// clusters have no shares.
	if subjects, err := stream.Subjects(ctx, b.Conn, name, recordSubject); err != nil || len(subjects) == 0 {
		return Record{}, err
	}

	s, err := stream.JetStream(b.Conn).Stream(ctx, name)
	if err != nil {
		return Record{}, fmt.Errorf("find the bucket of the audited shares: %w", err)
	}
	m, err := s.GetLastMsgForSubject(ctx, recordSubject)
	if err != nil {
		return Record{}, fmt.Errorf("read the audited shares: %w", err)
	}

	var stored storedRecord
	_ = json.Unmarshal(m.Data, &stored)
	record := Record{Revision: m.Sequence, StoredAt: m.Time}
	for _, row := range stored.Rows {
		if share, err := bus.ParseShare(row); err == nil {
			record.Shares = append(record.Shares, share)
		}
	}
	return record, nil
}

// Save stores the list of shares that have been written to the audit log, provided that the stored record still has the
// given revision. The record is kept in the invites bucket. Save implements Store.
func (b Bucket) Save(ctx context.Context, shares []bus.AppShare, revision uint64) error {
	stored := storedRecord{V: 1, Rows: []string{}}
	for _, s := range shares {
		stored.Rows = append(stored.Rows, s.String())
	}

	data, err := json.Marshal(stored)
	if err != nil {
		return fmt.Errorf("store the audited shares: %w", err)
	}
	_, err = stream.JetStream(b.Conn).Publish(ctx, recordSubject, data,
		jetstream.WithExpectStream(stream.Name(stream.Invites)), jetstream.WithExpectLastSequencePerSubject(revision))
	if err != nil {
		return fmt.Errorf("store the audited shares: %w", err)
	}
	return nil
}
