package audit

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
)

// This file reads the audit log for a backup. Each record is one stored message, with its subject as the key and its
// sequence as the revision.

const (
	maxRecentBytes = 512 << 10 // about 800 access changes
	recentBatch    = 128       // messages that RecentAccessChanges reads at a time
	recentTimeout  = 20 * time.Second
)

// streamNamed returns the audit stream with that name, which is stream.Audit or stream.Access.
func streamNamed(name string) auditStream {
	if name == stream.Access {
		return accessStream
	}
	return mainStream
}

// isProbe reports whether subject is that of a test write, which isn't a part of the log.
func (s auditStream) isProbe(subject string) bool {
	return strings.HasPrefix(subject, s.prefix+stream.BarrierPrefix)
}

func recordOf(m stream.Message) stream.Record {
	return stream.Record{Key: m.Subject, Revision: m.Sequence, At: m.At, Value: m.Data}
}

// Save calls emit for each message of the named audit stream, oldest first. It reads all replicas, and returns how they
// differ.
func Save(ctx context.Context, nc *nats.Conn, name string, emit func(stream.Record) error) ([]replica.Difference, error) {
	source := streamNamed(name)
	comparison, err := replica.Read(ctx, nc, name, func(m stream.Message) error {
		if source.isProbe(m.Subject) {
			return nil
		}
		return emit(recordOf(m))
	})
	return comparison.Differences, err
}

// RecentAccessChanges returns the newest 512 KiB of the access stream, oldest first.
func RecentAccessChanges(ctx context.Context, nc *nats.Conn) ([]stream.Record, error) {
	ctx, cancel := context.WithTimeout(ctx, recentTimeout)
	defer cancel()
	info, err := streamInfo(ctx, nc, accessStream)
	if err != nil {
		return nil, err
	}

	// A consumer can only read forwards, so step backwards in batches.
	var records []stream.Record
	size := 0
	for end := info.State.LastSeq; end >= max(info.State.FirstSeq, 1) && size < maxRecentBytes; end -= min(end, recentBatch) {
		var batch []stream.Record
		config := nats.ConsumerConfig{
			DeliverPolicy: nats.DeliverByStartSequencePolicy, OptStartSeq: end - min(end, recentBatch) + 1,
			FilterSubject: accessStream.chainFilter(),
		}
		err := readMessages(ctx, nc, accessStream, config, func(m stream.Message) bool {
			if m.Sequence <= end {
				batch = append(batch, recordOf(m))
				size += len(m.Data)
			}
			return m.Sequence < end
		})
		if err != nil {
			return nil, err
		}
		records = slices.Concat(batch, records)
	}

	for ; size > maxRecentBytes; records = records[1:] {
		size -= len(records[0].Value)
	}
	return records, nil
}
