package change

import (
	"context"
	"errors"
	"iter"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus/replica"
	"unibus.internal/bus/stream"
)

// buckets reads the buckets that no View follows, such as those of invites and handles.
type buckets interface {
	Last(ctx context.Context, bucket, key string) (*stream.Message, error)
	newest(ctx context.Context, bucket string) iter.Seq2[stream.Message, error]
}

// leaders reads buckets from the leaders of their streams.
type leaders struct{ conn *nats.Conn }

// Last asks a bucket's leader for the newest record of a key, which may contain a wildcard.
// It returns nil if there is none. The answer may be stale: the compare-and-set after it
// decides.
func (l leaders) Last(ctx context.Context, bucket, key string) (*stream.Message, error) {
	ctx, cancel := within(ctx)
	defer cancel()
	js, err := l.conn.JetStream() // package jetstream would ask for the stream's state first, each time
	if err != nil {
		return nil, err
	}
	m, err := js.GetLastMsg(stream.Name(bucket), stream.Subject(bucket, key), nats.Context(ctx))
	if errors.Is(err, nats.ErrMsgNotFound) {
		return replica.Last(ctx, l.conn, stream.Name(bucket), stream.Subject(bucket, key))
	}
	if err != nil {
		return nil, err
	}
	return &stream.Message{Subject: m.Subject, Sequence: m.Sequence, Header: m.Header, Data: m.Data, At: m.Time}, nil
}

// newest yields the newest record of each key of a bucket that no View follows. An error is
// the last value.
func (l leaders) newest(ctx context.Context, bucket string) iter.Seq2[stream.Message, error] {
	return func(yield func(stream.Message, error) bool) {
		t, err := stream.Open(ctx, l.conn, stream.Name(bucket), "", stream.Newest(bucket))
		if err != nil {
			yield(stream.Message{}, err)
			return
		}
		defer t.Close()
		t.Stored(ctx)(yield)
	}
}
