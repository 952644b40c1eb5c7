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
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/snapshot"
)

// This file receives the snapshot of a stream.

const (
	// chunkTimeout limits the wait for the next piece of a snapshot.
	chunkTimeout = 15 * time.Second
	// SnapshotWindow is how many bytes of a snapshot may be in flight. It is small, because the connection's pings
	// wait behind these bytes.
	SnapshotWindow = 1 << 20
	// MaxSmallStreamBytes is the stream size up to which the round trips around a transfer take as long as its bytes do.
	MaxSmallStreamBytes = 4 << 20

	// The server abandons a snapshot after 5 s without an acknowledgement, and can't resume it. So while the backup's
	// output is blocked, one small chunk is still accepted every keepAliveInterval. maxBufferedChunks of them take 64
	// MiB, and last for over an hour.
	SmallChunkBytes   = 16 << 10
	keepAliveInterval = time.Second
	maxBufferedChunks = 4096
	// LargeChunkBytes is a faster chunk size, for a reader that doesn't pause.
	LargeChunkBytes = 256 << 10
)

// WindowFor returns how many bytes may be in flight for a stream of this size. A small stream leaves room for others.
func WindowFor(streamBytes int64) int64 {
	if streamBytes <= MaxSmallStreamBytes {
		return SnapshotWindow / 2
	}
	return SnapshotWindow
}

// SnapshotStart is a stream's configuration and state at the beginning of its snapshot.
type SnapshotStart struct {
	Config json.RawMessage   `json:"config"`
	State  jsapi.StreamState `json:"state"`
}

// Snapshot downloads a stream and calls each for every message, up to the one that was last when it began. It omits
// messages that are removed before they are sent, and messages that the leader can't read. each may be slow.
// streamBytes is the stream's approximate size.
func (c *Client) Snapshot(ctx context.Context, name string, streamBytes int64, chunkBytes int, each func(snapshot.Message) error) (SnapshotStart, error) {
	// Leave out the consumers, because one that doesn't respond would make the server abort the snapshot.
	options := jsapi.Fields{"no_consumers": true, "window_size": WindowFor(streamBytes)}
	progress := longwork.Counter{What: "stream " + name + ": read", Total: streamBytes}
	return c.receiveSnapshot(ctx, name, chunkBytes, options, func(r io.Reader) error {
		return snapshot.ReadArchive(r, func(m snapshot.Message) error {
			progress.Add(ctx, m.StoredBytes())
			return each(m)
		})
	})
}

// receiveSnapshot requests a snapshot of the named stream, and passes its compressed bytes to read. options are added
// to the request.
func (c *Client) receiveSnapshot(
	ctx context.Context, name string, chunkBytes int, options jsapi.Fields, read func(io.Reader) error,
) (start SnapshotStart, err error) {
	nc, err := c.Conn(ctx)
	if err != nil {
		return start, err
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	chunks := &chunkReader{ctx: ctx, buffered: make(chan *nats.Msg, maxBufferedChunks), chunkTaken: make(chan struct{}, 1), window: SnapshotWindow / chunkBytes}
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

// chunkReader is an io.Reader over the NATS messages (chunks) in which a snapshot arrives.
type chunkReader struct {
	ctx        context.Context
	buffered   chan *nats.Msg
	chunkTaken chan struct{} // signals accept that Read has taken a chunk from buffered
	window     int           // the number of buffered chunks above which accept slows the server down

	unread  []byte // the rest of the current chunk
	isEnded bool
}

// accept is the subscription's handler. It buffers a chunk for Read and acknowledges it, which makes the server send
// another.
func (r *chunkReader) accept(m *nats.Msg) {
	select {
	case r.buffered <- m:
		longwork.Advance(r.ctx)
	case <-r.ctx.Done():
		return
	}
	if m.Reply == "" {
		return
	}

	// If Read is behind, delay the acknowledgement, but not for so long that the server gives up.
	waitCtx, cancel := context.WithTimeout(r.ctx, keepAliveInterval)
	defer cancel()
	for len(r.buffered) > r.window && waitCtx.Err() == nil {
		select {
		case <-r.chunkTaken:
		case <-waitCtx.Done():
		}
	}
	_ = m.Respond(nil) // if this fails, no more chunks arrive, which Read reports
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

// receive waits for the next chunk and stores it in r.unread. It returns io.EOF at the end of the snapshot, or the
// server's reason if the snapshot was aborted.
func (r *chunkReader) receive() error {
	if r.isEnded {
		return io.EOF
	}

	var m *nats.Msg
	select {
	case m = <-r.buffered:
	case <-time.After(chunkTimeout):
		return jsapi.ErrNoResponse
	case <-r.ctx.Done():
		return r.ctx.Err()
	}

	// Wake accept, in case it is waiting for room.
	select {
	case r.chunkTaken <- struct{}{}:
	default:
	}

	if len(m.Data) > 0 {
		r.unread = m.Data
		return nil
	}

	// An empty chunk ends the snapshot.
	r.isEnded = true
	if reason := m.Header.Get("Description"); reason != "" {
		return errors.New(reason)
	}
	return io.EOF
}

// SnapshotReader says how to read a snapshot, whose format depends on the server.
type SnapshotReader struct {
	// IsOld must be set for a server before 2.15, which may reject newer options and doesn't wait for a slow reader.
	IsOld         bool
	WithConsumers bool
	// Entry gets the messages of a newer server's snapshot. It also gets the snapshot's files, as messages with sequence 0 and the
	// file name as the subject.
	Entry func(snapshot.Message) error
	// Tar gets the snapshot of an older server: the files of the stream's directory.
	Tar func(io.Reader) error
}

// ForeignSnapshot downloads a snapshot of a stream from a server of any version. Depending on the format that the
// server sends, it calls reader.Entry or reader.Tar.
func (c *Client) ForeignSnapshot(ctx context.Context, stream string, reader SnapshotReader) error {
	options := jsapi.Fields{"no_consumers": !reader.WithConsumers}

	// A server before 2.15 doesn't wait for a slow reader (2.9 sends a chunk every 10 ms, even if none is
	// acknowledged), so it gets small chunks. A newer one is limited by a window.
	chunkBytes := SmallChunkBytes
	if !reader.IsOld {
		chunkBytes = LargeChunkBytes
		options["window_size"] = SnapshotWindow
	}

	_, err := c.receiveSnapshot(ctx, stream, chunkBytes, options, func(compressed io.Reader) error {
		r := bufio.NewReader(s2.NewReader(compressed))
		if !snapshot.IsArchive(r) {
			return reader.Tar(r)
		}
		return snapshot.ReadEntries(r, reader.Entry)
	})
	return err
}
