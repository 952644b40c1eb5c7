package change

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
)

// The servers let nobody delete a record, even with a service's key. In a bucket that keeps one revision of each key,
// an outdated record can still be removed: a tombstone replaces it, and then expires.

const (
	// tombstoneTTL is how long a tombstone, the marker that replaces a removed record, is kept. A node that is down during
	// that time receives the tombstone later, and drops it then.
	tombstoneTTL = 10 * time.Second
	// tombstoneBatchSize is how many tombstones are written before waiting for their acknowledgements.
	tombstoneBatchSize = 256
	listTimeout        = 10 * time.Second
)

// Keys lists the candidates for [WriteTombstones], which deletes records by overwriting them with markers that expire.
// It returns the sorted keys in bucket that match filter.
//
// It returns no keys, and no error, if that kind of deletion is unsafe in the bucket. That is so if the bucket keeps
// more than one revision per key, because an earlier revision would reappear when the marker expires.
func Keys(ctx context.Context, s *Store, bucket, filter string) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	name := stream.Name(bucket)

	bucketStream, err := s.core.js.Stream(ctx, name)
	if err != nil {
		return nil, bus.E(bus.Unavailable, "the keys of bucket %s cannot be listed: %w", bucket, err)
	}
	if bucketStream.CachedInfo().Config.MaxMsgsPerSubject != 1 {
		return nil, nil
	}

	keys, err := stream.Subjects(ctx, s.core.conn, name, stream.Subject(bucket, filter))
	if err != nil {
		return nil, bus.E(bus.Unavailable, "the keys of bucket %s cannot be listed: %w", bucket, err)
	}

	// Turn the subjects into keys.
	for i, k := range keys {
		keys[i] = strings.TrimPrefix(k, stream.Subject(bucket, ""))
	}
	return keys, nil
}

// WriteTombstones removes the records under keys by overwriting them with tombstones, markers that soon expire. The
// keys must come from the Keys function, which checks that the bucket is safe for this. The bucket must not be one that
// the services cache in a lease.View. Use IsTombstone to recognize a tombstone.
func WriteTombstones(ctx context.Context, s *Store, bucket string, keys []string) error {
	for batch := range slices.Chunk(keys, tombstoneBatchSize) {
		var acks []jetstream.PubAckFuture
		for _, key := range batch {
			msg := nats.NewMsg(stream.Subject(bucket, key))
			msg.Header.Set("KV-Operation", "PURGE")
			msg.Header.Set("Nats-TTL", tombstoneTTL.String())
			ack, err := s.core.js.PublishMsgAsync(msg, jetstream.WithExpectStream(stream.Name(bucket)))
			if err != nil {
				return bus.E(bus.Unavailable, "can't remove outdated records from bucket %s: %w", bucket, err)
			}
			acks = append(acks, ack)
		}

		for _, ack := range acks {
			var err error
			select {
			case <-ack.Ok():
			case err = <-ack.Err():
			case <-ctx.Done():
				err = ctx.Err()
			}
			if err != nil {
				return bus.E(bus.Unavailable, "can't remove outdated records from bucket %s: %w", bucket, err)
			}
		}
	}
	return nil
}

// RestoreRecord stores a record that was copied from elsewhere, if its key is absent from bucket or was removed by
// WriteTombstones. Otherwise it does nothing.
func RestoreRecord(ctx context.Context, s *Store, bucket string, record stream.Record) error {
	last, err := s.core.Last(ctx, bucket, record.Key)
	if err != nil || (last != nil && !IsTombstone(last)) {
		return err
	}

	var cond writeCondition
	if last != nil {
		cond.revision = last.Sequence
	}
	return addRecord(ctx, s, bucket, record, cond)
}

// IsTombstone reports whether a message is a tombstone that WriteTombstones wrote.
func IsTombstone(m *stream.Message) bool { return m.Header.Get("KV-Operation") != "" }
