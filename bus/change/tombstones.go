package change

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// The servers let nobody delete a record, even with a service's key. In a bucket that keeps one revision of each key,
// an outdated record can still be removed: a tombstone replaces it, and then expires.

const (
	// tombstoneTTL is how long a tombstone stays. A node that is down meanwhile receives it later, and drops it then.
	tombstoneTTL = 10 * time.Second
	// tombstoneBatchSize is how many tombstones are written before waiting for their acknowledgements.
	tombstoneBatchSize = 256
	listTimeout        = 10 * time.Second
)

// Keys returns the keys of a bucket that match a filter, sorted. It returns none as long as the
// bucket keeps earlier revisions, because WriteTombstones would bring them back.
func Keys(ctx context.Context, s *Store, bucket, filter string) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	name := stream.Name(bucket)
	str, err := s.core.js.Stream(ctx, name)
	if err == nil && str.CachedInfo().Config.MaxMsgsPerSubject != 1 {
		return nil, nil
	}
	var keys []string
	if err == nil {
		keys, err = stream.Subjects(ctx, s.core.conn, name, stream.Subject(bucket, filter))
	}
	if err != nil {
		return nil, bus.E(bus.Unavailable, "the keys of bucket %s cannot be listed: %w", bucket, err)
	}
	for i, k := range keys {
		keys[i] = strings.TrimPrefix(k, stream.Subject(bucket, ""))
	}
	return keys, nil
}

// WriteTombstones replaces records with tombstones, in a bucket that no View watches. keys is a result of Keys. Use IsTombstone to
// recognize a tombstone.
func WriteTombstones(ctx context.Context, s *Store, bucket string, keys []string) error {
	for batch := range slices.Chunk(keys, tombstoneBatchSize) {
		var acks []jetstream.PubAckFuture
		for _, key := range batch {
			m := nats.NewMsg(stream.Subject(bucket, key))
			m.Header.Set("KV-Operation", "PURGE")
			m.Header.Set("Nats-TTL", tombstoneTTL.String())
			f, err := s.core.js.PublishMsgAsync(m, jetstream.WithExpectStream(stream.Name(bucket)))
			if err != nil {
				return bus.E(bus.Unavailable, "outdated records of bucket %s stay: %w", bucket, err)
			}
			acks = append(acks, f)
		}
		for _, f := range acks {
			var err error
			select {
			case <-f.Ok():
			case err = <-f.Err():
			case <-ctx.Done():
				err = ctx.Err()
			}
			if err != nil {
				return bus.E(bus.Unavailable, "outdated records of bucket %s stay: %w", bucket, err)
			}
		}
	}
	return nil
}

// RestoreRecord stores a record copied from elsewhere, if WriteTombstones has removed it here or its key was never written.
func RestoreRecord(ctx context.Context, s *Store, bucket string, r stream.Record) error {
	last, err := s.core.Last(ctx, bucket, r.Key)
	if err != nil || last != nil && !IsTombstone(last) {
		return err
	}
	var cond writeCondition
	if last != nil {
		cond.revision = last.Sequence
	}
	return addRecord(ctx, s, bucket, r, cond)
}

// IsTombstone reports whether a message is a tombstone that WriteTombstones wrote.
func IsTombstone(m *stream.Message) bool { return m.Header.Get("KV-Operation") != "" }
