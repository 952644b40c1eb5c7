package streamio

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"time"

	"github.com/klauspost/compress/s2"
	"github.com/nats-io/nats.go"

	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/internal/jsapi"
)

// This file receives the snapshot of a stream.

const (
	// chunkTimeout limits the wait for the next piece of a snapshot.
	chunkTimeout = 15 * time.Second
	// SnapshotWindow is how many bytes of a snapshot may be in flight. It is small, because the connection's pings
	// wait behind these bytes.
	SnapshotWindow = 1 << 20
	// MaxSmallStream is the size up to which the round trips around a transfer matter as much as its bytes.
	MaxSmallStream = 4 << 20

	// The server gives up a snapshot after 5 s without an acknowledgement, and cannot resume it. So while the backup's output is
	// blocked, a small chunk is still accepted in each keepAliveInterval. maxHeldChunks are 64 MiB, and last for over an hour.
	SmallChunkBytes   = 16 << 10
	keepAliveInterval = time.Second
	maxHeldChunks     = 4096
	// LargeChunkBytes is faster, for a reader that does not pause.
	LargeChunkBytes = 256 << 10
)

// WindowFor returns how much of a stream of this size is in flight. A small one leaves room for others.
func WindowFor(streamBytes int64) int64 {
	if streamBytes <= MaxSmallStream {
		return SnapshotWindow / 2
	}
	return SnapshotWindow
}

// SnapshotStart is a stream at the beginning of its snapshot.
type SnapshotStart struct {
	Config json.RawMessage   `json:"config"`
	State  jsapi.StreamState `json:"state"`
}

// Snapshot calls each for the messages of a stream, up to its present last one. A message that is removed before its turn is not
// among them, and neither is one that the leader cannot read. each may take its time.
//
// It leaves out the consumers, because a consumer that does not answer would make the server abort the snapshot.
func (c *Client) Snapshot(ctx context.Context, name string, streamBytes int64, chunkBytes int, each func(Message) error) (SnapshotStart, error) {
	options := jsapi.Fields{"no_consumers": true, "window_size": WindowFor(streamBytes)}
	read := longwork.Counter{What: "stream " + name + ": read", Total: streamBytes}
	return c.receiveSnapshot(ctx, name, chunkBytes, options, func(r io.Reader) error {
		return readArchive(r, func(m Message) error {
			read.Add(ctx, m.StoredBytes())
			return each(m)
		})
	})
}

// receiveSnapshot requests a snapshot with these options, and hands its compressed bytes to read.
func (c *Client) receiveSnapshot(
	ctx context.Context, name string, chunkBytes int, options jsapi.Fields, read func(io.Reader) error,
) (start SnapshotStart, err error) {
	nc, err := c.Conn(ctx)
	if err != nil {
		return start, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	chunks := &chunkReader{ctx: ctx, held: make(chan *nats.Msg, maxHeldChunks), taken: make(chan struct{}, 1), window: SnapshotWindow / chunkBytes}
	sub, err := nc.Subscribe(nc.NewInbox(), chunks.accept)
	if err != nil {
		return start, err
	}
	defer sub.Unsubscribe() //nolint:errcheck // only fails on a closed connection
	request := jsapi.Fields{"deliver_subject": sub.Subject, "chunk_size": chunkBytes}
	maps.Copy(request, options)
	if err := c.Call(ctx, "STREAM.SNAPSHOT."+name, request, &start); err != nil {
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
		longwork.Advance(r.ctx)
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
		return ErrNoResponse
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

// SnapshotReader says how to read a snapshot, whose format depends on the server.
type SnapshotReader struct {
	// IsOld must be set for a server before 2.15. It may refuse newer options, and does not wait for a slow reader.
	IsOld         bool
	WithConsumers bool
	// Entry gets the messages of a newer server's snapshot. It also gets the snapshot's files, as messages with sequence 0 and the
	// file name as the subject.
	Entry func(Message) error
	// Tar gets the snapshot of an older server: the files of the stream's directory.
	Tar func(io.Reader) error
}

// ForeignSnapshot reads a snapshot from a server of any version.
func (c *Client) ForeignSnapshot(ctx context.Context, stream string, reader SnapshotReader) error {
	options := jsapi.Fields{"no_consumers": !reader.WithConsumers}
	chunkBytes := SmallChunkBytes // nats-server 2.9 sends a chunk every 10 ms, even if none is acknowledged
	if !reader.IsOld {
		chunkBytes = LargeChunkBytes
		options["window_size"] = SnapshotWindow
	}
	_, err := c.receiveSnapshot(ctx, stream, chunkBytes, options, func(compressed io.Reader) error {
		r := bufio.NewReader(s2.NewReader(compressed))
		if magic, _ := r.Peek(len(archiveMagic)); string(magic) != archiveMagic { // an error comes again with the next read
			return reader.Tar(r)
		}
		return readEntries(r, func(e Message) error { return reader.Entry(e) })
	})
	return err
}
