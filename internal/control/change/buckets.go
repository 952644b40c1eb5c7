package change

import (
	"context"
	"errors"
	"iter"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
)

// bucketReader reads the KV buckets that are not cached in memory, such as those of invites and handles.
type bucketReader interface {
	Last(ctx context.Context, bucket, key string) (*stream.Message, error)
	latestRecords(ctx context.Context, bucket string) iter.Seq2[stream.Message, error]
}

// leaderReader reads buckets from the leaders of their streams.
type leaderReader struct{ conn *nats.Conn }

// Last queries a bucket's leader for the newest record of a key, which may contain a wildcard. It returns nil if there
// is none. The result may be stale, which the following compare-and-set detects.
func (l leaderReader) Last(ctx context.Context, bucket, key string) (*stream.Message, error) {
	ctx, cancel := withWriteTimeout(ctx)
	defer cancel()

	// Use the legacy API, because package jetstream would ask for the stream's state first, each time.
	js, err := l.conn.JetStream()
	if err != nil {
		return nil, err
	}

	msg, err := js.GetLastMsg(stream.Name(bucket), stream.Subject(bucket, key), nats.Context(ctx))
	if errors.Is(err, nats.ErrMsgNotFound) { // double-check on all replicas, because the leader may have lost the message
		return replica.Last(ctx, l.conn, stream.Name(bucket), stream.Subject(bucket, key))
	}
	if err != nil {
		return nil, err
	}
	return &stream.Message{Subject: msg.Subject, Sequence: msg.Sequence, Header: msg.Header, Data: msg.Data, At: msg.Time}, nil
}

// latestRecords yields the newest record of each key in bucket. It stops after yielding an error.
func (l leaderReader) latestRecords(ctx context.Context, bucket string) iter.Seq2[stream.Message, error] {
	return func(yield func(stream.Message, error) bool) {
		reader, err := stream.Open(ctx, l.conn, stream.Name(bucket), "", stream.LastPerKey(bucket))
		if err != nil {
			yield(stream.Message{}, err)
			return
		}
		defer reader.Close()
		reader.Stored(ctx)(yield) // iterates over the records that are stored now
	}
}
