package backup

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"time"

	"github.com/nats-io/nats.go"
)

// This file receives the snapshot of a stream.

const (
	// chunkTimeout limits the wait for the next piece of a snapshot.
	chunkTimeout = 15 * time.Second
	// snapshotWindow is how many bytes of a snapshot may be in flight. It is small, because the connection's pings
	// wait behind these bytes.
	snapshotWindow = 1 << 20

	// The server gives up a snapshot after 5 s without an acknowledgement, and cannot resume it. So while the backup's output is
	// blocked, a small chunk is still accepted in each keepAliveInterval. maxHeldChunks are 64 MiB, and last for over an hour.
	smallChunkBytes   = 16 << 10
	keepAliveInterval = time.Second
	maxHeldChunks     = 4096
	// largeChunkBytes is faster, for a reader that does not pause.
	largeChunkBytes = 256 << 10
)

// snapshotStart is a stream at the beginning of its snapshot.
type snapshotStart struct {
	Config json.RawMessage `json:"config"`
	State  streamState     `json:"state"`
}

// snapshot calls each for the messages of a stream, up to its present last one. A message that is removed before its turn is not
// among them, and neither is one that the leader cannot read. each may take its time.
//
// It leaves out the consumers, because a consumer that does not answer would make the server abort the snapshot.
func (c *accountClient) snapshot(ctx context.Context, name string, chunkBytes int, each func(entry) error) (snapshotStart, error) {
	options := fields{"no_consumers": true, "window_size": snapshotWindow}
	return c.receiveSnapshot(ctx, name, chunkBytes, options, func(r io.Reader) error { return readArchive(r, each) })
}

// receiveSnapshot requests a snapshot with these options, and hands its compressed bytes to read.
func (c *accountClient) receiveSnapshot(
	ctx context.Context, name string, chunkBytes int, options fields, read func(io.Reader) error,
) (start snapshotStart, err error) {
	nc, err := c.conn(ctx)
	if err != nil {
		return start, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	chunks := &chunkReader{ctx: ctx, held: make(chan *nats.Msg, maxHeldChunks), taken: make(chan struct{}, 1), window: snapshotWindow / chunkBytes}
	sub, err := nc.Subscribe(nc.NewInbox(), chunks.accept)
	if err != nil {
		return start, err
	}
	defer sub.Unsubscribe() //nolint:errcheck // only fails on a closed connection
	request := fields{"deliver_subject": sub.Subject, "chunk_size": chunkBytes}
	maps.Copy(request, options)
	if err := c.call(ctx, "STREAM.SNAPSHOT."+name, request, &start); err != nil {
		return start, err
	}
	if err := read(chunks); err != nil {
		return start, err
	}
	_, _ = io.Copy(io.Discard, chunks) // the server would log a failure if its last chunks were not read
	return start, nil
}

// chunkReader reads the messages in which a snapshot arrives.
type chunkReader struct {
	ctx    context.Context
	held   chan *nats.Msg
	taken  chan struct{} // wakes accept
	window int           // the number of held chunks beyond which Read is behind

	unread  []byte
	isEnded bool
}

// accept holds a chunk for Read. Acknowledging the chunk makes the server send another, so accept delays the
// acknowledgement if Read is behind.
func (r *chunkReader) accept(m *nats.Msg) {
	select {
	case r.held <- m:
	case <-r.ctx.Done():
		return
	}
	if m.Reply == "" {
		return
	}
	waiting, cancel := context.WithTimeout(r.ctx, keepAliveInterval)
	defer cancel()
	for len(r.held) > r.window && waiting.Err() == nil {
		select {
		case <-r.taken:
		case <-waiting.Done():
		}
	}
	_ = m.Respond(nil) // without it no more chunks come, which Read reports
}

func (r *chunkReader) Read(p []byte) (int, error) {
	if len(r.unread) == 0 {
		if err := r.receive(); err != nil {
			return 0, err
		}
	}
	n := copy(p, r.unread)
	r.unread = r.unread[n:]
	return n, nil
}

func (r *chunkReader) receive() error {
	if r.isEnded {
		return io.EOF
	}
	var m *nats.Msg
	select {
	case m = <-r.held:
	case <-time.After(chunkTimeout):
		return errNoResponse
	case <-r.ctx.Done():
		return r.ctx.Err()
	}
	select {
	case r.taken <- struct{}{}:
	default:
	}
	if len(m.Data) > 0 {
		r.unread = m.Data
		return nil
	}
	r.isEnded = true
	if why := m.Header.Get("Description"); why != "" {
		return errors.New(why)
	}
	return io.EOF
}
