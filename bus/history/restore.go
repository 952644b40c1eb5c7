package history

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/klauspost/compress/s2"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

const (
	// restoreChunkSize is how many bytes of the restore archive are sent to the server at once. The server aborts
	// the restore if writing one chunk to disk takes more than 5 s.
	restoreChunkSize = 64 << 10
	// maxChunkInterval is the longest pause allowed between two chunks of a restore; longer pauses are filled with
	// padding. The server aborts a restore after 5 s of silence, and reading the next message from the backup may take
	// longer than that.
	maxChunkInterval = time.Second
	// chunkAckTimeout limits the wait for a chunk's acknowledgement. loadTimeout applies to the last chunk, which is
	// acknowledged when the leader has everything on disk.
	chunkAckTimeout = 20 * time.Second
	loadTimeout     = 2 * time.Minute
)

// Restore creates the stream of a durable room from backed-up messages. The room must not have a stream yet. Call Write
// for each message in order, and then either Finish or Abandon. Abandon leaves no stream behind. A Restore is not safe
// for concurrent use.
type Restore struct {
	nc      *nats.Conn
	js      jetstream.JetStream
	room    bus.RoomID
	config  jetstream.StreamConfig
	extent  stream.Extent
	digest  Digest
	values  stateDigests // in place of digest in a state room; otherwise nil
	lastSeq uint64
	count   uint64

	mu         sync.Mutex // guards the rest
	window     *chunkWindow
	archive    *s2.Writer
	unsent     bytes.Buffer // parts of the archive that are still to be sent
	lastSentAt time.Time
	sendErr    error // set if the server has missed a chunk
	finished   bool
}

// BeginRestore starts restoring a room's stream on the server. extent is the count and sequence range of the messages,
// as stated by the backup. No service may be storing the room's messages yet, because it would already have created the
// stream.
//
// The messages are packed into an archive for the stream restore API of nats-server. Republishing them instead would
// change their timestamps, on which retention and `since` queries depend, and would drop messages with equal ids.
func BeginRestore(
	ctx context.Context, nc *nats.Conn, room bus.RoomID, keep bus.Retention, extent stream.Extent, level stream.Level,
) (*Restore, error) {
	js := stream.JetStream(nc)
	r := &Restore{
		nc: nc, js: js, room: room, config: Stream(room, keep, level), extent: extent, digest: NewDigest(),
		lastSeq: extent.FirstSeq - 1,
	}
	if keep.State {
		r.values = stateDigests{}
	}
	config := r.config
	config.MaxAge = 0 // nothing may expire before the messages are read back
	state := map[string]any{
		"messages": extent.Messages, "bytes": 0, "first_seq": extent.FirstSeq,
		"last_seq": extent.LastSeq, "consumer_count": 0,
	}
	request, err := json.Marshal(map[string]any{"config": config, "state": state})
	if err != nil {
		return nil, bus.E(bus.Internal, "encode the restore of room %s: %w", room, err)
	}
	chunkSubject, err := r.request(ctx, "$JS.API.STREAM.RESTORE."+r.config.Name, request, chunkAckTimeout)
	if err != nil {
		return nil, err
	}
	r.archive = newArchive(&r.unsent)
	first, err := json.Marshal(state)
	if err == nil {
		_, err = r.archive.Write([]byte("NATSARC1"))
	}
	if err == nil {
		err = r.writeEntry("state.json", time.Time{}, 0, nil, first)
	}
	if err != nil {
		return nil, bus.E(bus.Internal, "encode the restore of room %s: %w", room, err)
	}
	if r.window, err = openChunkWindow(nc, chunkSubject); err != nil {
		return nil, r.wrapError(err)
	}
	go r.keepAlive(ctx)
	return r, nil
}

// keepAlive sends padding while no message is written, so that the server does not time out the restore.
func (r *Restore) keepAlive(ctx context.Context) {
	const skipped = 0x80 // block type that an s2 reader skips
	for stream.Pause(ctx, maxChunkInterval/2) == nil {
		r.mu.Lock()
		if !r.finished && time.Since(r.lastSentAt) >= maxChunkInterval/2 {
			if err := r.archive.AddSkippableBlock(skipped, []byte{0}); err != nil {
				r.sendErr = r.wrapError(err)
			}
			_ = r.sendChunks(ctx, 1) // the next Write returns the error
		}
		over := r.finished || r.sendErr != nil
		r.mu.Unlock()
		if over {
			return
		}
	}
}

// Abandon cancels the restore. The server discards it shortly afterwards. After Finish, Abandon does nothing.
func (r *Restore) Abandon() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.finished = true
	r.window.close()
}

// newArchive returns an S2 writer for the archive format that nats-server restores from. The writer starts no
// goroutine, so it writes each full block to w before it returns.
func newArchive(w io.Writer) *s2.Writer {
	return s2.NewWriter(w, s2.WriterUncompressed(), s2.WriterConcurrency(1), s2.WriterBlockSize(restoreChunkSize))
}

// request sends the initial restore request or the end of the archive, and waits for the response. For the initial
// request, it returns the subject to which the chunks must be sent.
func (r *Restore) request(ctx context.Context, subject string, data []byte, timeout time.Duration) (to string, err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	m, err := r.nc.RequestWithContext(ctx, subject, data)
	if err == nil {
		to, err = decodeRestoreResponse(m.Data)
	}
	if err != nil {
		return "", r.wrapRequestError(err)
	}
	return to, nil
}

func decodeRestoreResponse(data []byte) (to string, err error) {
	var response struct {
		Error *jetstream.APIError `json:"error"`
		To    string              `json:"deliver_subject"`
	}
	if len(data) > 0 { // a chunk may get an empty response
		err = json.Unmarshal(data, &response)
	}
	if response.Error != nil {
		err = response.Error
	}
	return response.To, err
}

// wrapRequestError tells a missing permission from a server that does not respond.
func (r *Restore) wrapRequestError(err error) error {
	if last := r.nc.LastError(); errors.Is(last, nats.ErrPermissionViolation) {
		err = errors.Join(err, last)
	}
	return r.wrapError(err)
}

func (r *Restore) wrapError(err error) error {
	var api *jetstream.APIError
	switch {
	case errors.As(err, &api) && api.ErrorCode == errRestoreExists:
		return bus.E(bus.Conflict, "room %s already has a stream", r.room).WithHint("run the command again with --dry-run")
	case errors.As(err, &api) && slices.Contains(noSpaceCodes, api.ErrorCode):
		return wrapStreamError(r.room, err)
	case errors.Is(err, nats.ErrPermissionViolation):
		return bus.E(bus.Unavailable, "the messages of room %s cannot be restored, because this key doesn't have permission: %w",
			r.room, err).
			WithHint("unibusctl config render, and deploy: the nodes' configuration lacks this permission")
	}
	return bus.E(bus.Unavailable, "the messages of room %s cannot be restored: %w", r.room, err).WithHint("repeat the command to continue")
}

// errRestoreExists is nats-server's JSStreamNameExistRestoreFailedErr.
const errRestoreExists = 10130

// writeEntry adds one entry to the archive: lengths, time, sequence number, name, headers
// and payload.
func (r *Restore) writeEntry(name string, at time.Time, seq uint64, header, data []byte) error {
	var nanos int64
	if !at.IsZero() {
		nanos = at.UnixNano()
	}
	b := binary.AppendUvarint(nil, uint64(len(name)))
	b = binary.AppendVarint(b, nanos)
	b = binary.AppendUvarint(b, seq)
	b = binary.AppendUvarint(b, uint64(len(header)))
	b = binary.AppendUvarint(b, uint64(len(data)))
	for _, part := range [][]byte{append(b, name...), header, data} {
		if _, err := r.archive.Write(part); err != nil {
			return err
		}
	}
	return nil
}

// Write adds the next message to the restore. It returns a bus.Invalid error if m is not a valid message of the room or
// is out of order.
func (r *Restore) Write(ctx context.Context, m stream.Record) error {
	if err := CheckMessage(r.room, m, r.lastSeq); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lastSeq = m.Revision
	r.count++
	if r.values != nil {
		r.values[sha256.Sum256([]byte(m.Key))] = digestOf(m)
	} else {
		r.digest.Add(m)
	}
	if err := r.writeEntry(m.Key, m.At, m.Revision, encodeHeader(m.Header), m.Value); err != nil {
		return r.wrapError(err)
	}
	return r.sendChunks(ctx, restoreChunkSize)
}

// sendChunks sends the buffered archive data to the server in chunks, until fewer than minBytes remain.
func (r *Restore) sendChunks(ctx context.Context, minBytes int) error {
	for r.sendErr == nil && r.unsent.Len() >= minBytes {
		if err := r.window.send(ctx, r.unsent.Next(restoreChunkSize), r.count); err != nil {
			r.sendErr = r.wrapRequestError(err)
		}
		r.lastSentAt = time.Now()
	}
	return r.sendErr
}

// Finish completes the restore. It returns nil when three nodes have the stream, the
// messages read back have the same digest as those written, and the stream has the
// settings of the room.
func (r *Restore) Finish(ctx context.Context) error {
	defer r.Abandon()
	if r.count != r.extent.Messages || r.lastSeq > r.extent.LastSeq {
		return bus.E(bus.Invalid, "the backup contains %d messages for room %s, but should contain %d", r.count, r.room, r.extent.Messages)
	}
	if err := r.finishArchive(ctx); err != nil {
		return err
	}
	if err := r.waitForReplicas(ctx); err != nil {
		return err
	}
	if err := r.verifyDigest(ctx); err != nil {
		return err
	}
	s, err := r.js.UpdateStream(ctx, r.config)
	if err != nil {
		return r.wrapError(err)
	}
	return stream.Verify(s.CachedInfo().Config, r.config)
}

// finishArchive sends the rest of the archive, and returns when the leader has everything.
func (r *Restore) finishArchive(ctx context.Context) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.finished = true
	if err := errors.Join(r.writeEntry("", time.Time{}, 0, nil, nil), r.archive.Close()); err != nil {
		return r.wrapError(err)
	}
	if err := r.sendChunks(ctx, 1); err != nil {
		return err
	}
	if err := r.window.drain(ctx); err != nil {
		return r.wrapRequestError(err)
	}
	_, err := r.request(ctx, r.window.subject, nil, loadTimeout) // an empty chunk ends the archive
	return err
}

// waitForReplicas waits until three nodes have the complete stream, for as long as the followers gain.
func (r *Restore) waitForReplicas(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stall := time.AfterFunc(loadTimeout, cancel)
	defer stall.Stop()
	lags := map[string]uint64{}
	for {
		s, err := r.js.Stream(ctx, r.config.Name)
		if err == nil {
			c := s.CachedInfo().Cluster
			current := 0
			if c != nil && c.Leader != "" {
				for _, p := range c.Replicas {
					if p.Lag > 0 && p.Lag < lags[p.Name] {
						stall.Reset(loadTimeout)
					}
					lags[p.Name] = p.Lag
					if p.Current && !p.Offline && p.Lag == 0 {
						current++
					}
				}
			}
			if current == stream.Replicas-1 {
				return nil
			}
			err = fmt.Errorf("%d of %d followers are current", current, stream.Replicas-1)
		}
		if stream.Pause(ctx, pollInterval) != nil {
			return r.wrapError(fmt.Errorf("timed out waiting for the stream to be replicated to three nodes: %w", err))
		}
	}
}

func (r *Restore) verifyDigest(ctx context.Context) error {
	if r.values != nil {
		return r.verifyState(ctx)
	}
	got := NewDigest()
	extent, err := Read(ctx, r.nc, r.room, func(m stream.Record) error {
		if m.Revision <= r.extent.LastSeq { // an active room takes new messages at once
			got.Add(m)
		}
		return nil
	})
	if err != nil {
		return err
	}
	if extent.LastSeq < r.extent.LastSeq || got.Sum() != r.digest.Sum() {
		return bus.E(bus.Internal, "room %s was restored, but differs from the backup: %d messages up to %d, not %d up to %d",
			r.room, extent.Messages, extent.LastSeq, r.extent.Messages,
			r.extent.LastSeq).WithHint("keep the backup; unibusctl status")
	}
	return nil
}
