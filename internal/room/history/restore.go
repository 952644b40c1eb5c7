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
	"unibus.internal/internal/natsd/stream"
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
	nc           *nats.Conn
	js           jetstream.JetStream
	room         bus.RoomID
	config       jetstream.StreamConfig
	extent       stream.Extent
	digest       Digest
	topicDigests stateDigests // in place of digest in a state room; otherwise nil
	lastSeq      uint64
	count        uint64

	mu         sync.Mutex // guards the rest
	window     *chunkWindow
	archive    *s2.Writer
	unsent     bytes.Buffer // parts of the archive that are still to be sent
	lastSentAt time.Time
	sendErr    error // set if the server has missed a chunk
	finished   bool
}

// BeginRestore starts restoring a room's stream on the server. extent is the count and sequence range of the messages,
// from ExtentToRestore. No service may be storing the room's messages yet, because it would already have created the
// stream.
//
// The messages are packed into an archive for the stream restore API of nats-server. Republishing them instead would
// change their timestamps, on which retention and `since` queries depend, and would drop messages with equal ids.
func BeginRestore(
	ctx context.Context, nc *nats.Conn, room bus.RoomID, retention bus.Retention, extent stream.Extent, level stream.Level,
) (*Restore, error) {
	js := stream.JetStream(nc)
	r := &Restore{
		nc: nc, js: js, room: room, config: Stream(room, retention, level), extent: extent, digest: NewDigest(),
		lastSeq: extent.FirstSeq - 1,
	}
	if retention.State {
		r.topicDigests = stateDigests{}
	}
	if extent.Skipped != "" && level >= stream.Level13 {
		r.config.Metadata[stream.SkippedKey] = string(extent.Skipped)
	}

	// Ask the server to begin the restore. It replies with the subject for the archive's chunks.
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

	// The archive begins with a magic string and the stream's state.
	r.archive = newArchive(&r.unsent)
	stateJSON, err := json.Marshal(state)
	if err == nil {
		_, err = r.archive.Write([]byte("NATSARC1"))
	}
	if err == nil {
		err = r.writeEntry("state.json", time.Time{}, 0, nil, stateJSON)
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
	const paddingBlockType = 0x80 // block type that an s2 reader skips

	for stream.Pause(ctx, maxChunkInterval/2) == nil {
		r.mu.Lock()
		if !r.finished && time.Since(r.lastSentAt) >= maxChunkInterval/2 {
			if err := r.archive.AddSkippableBlock(paddingBlockType, []byte{0}); err != nil {
				r.sendErr = r.wrapError(err)
			}
			_ = r.sendChunks(ctx, 1) // send everything that is buffered; the next Write returns any error
		}
		isDone := r.finished || r.sendErr != nil
		r.mu.Unlock()

		if isDone {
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
func (r *Restore) request(ctx context.Context, subject string, data []byte, timeout time.Duration) (chunkSubject string, err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	m, err := r.nc.RequestWithContext(ctx, subject, data)
	if err == nil {
		chunkSubject, err = decodeRestoreResponse(m.Data)
	}
	if err != nil {
		return "", r.wrapRequestError(err)
	}
	return chunkSubject, nil
}

// decodeRestoreResponse parses the server's response to a restore request or to a chunk, and returns any error that it
// reports. Only the response to the initial request contains chunkSubject.
func decodeRestoreResponse(data []byte) (chunkSubject string, err error) {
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

// wrapRequestError wraps the error of a failed request. A missing permission looks like a server that does not respond,
// so it adds the connection's last error if that is a permission violation.
func (r *Restore) wrapRequestError(err error) error {
	if last := r.nc.LastError(); errors.Is(last, nats.ErrPermissionViolation) {
		err = errors.Join(err, last)
	}
	return r.wrapError(err)
}

// wrapError converts err to a bus.Error that says why the restore failed, with a hint for the operator.
func (r *Restore) wrapError(err error) error {
	var apiErr *jetstream.APIError
	switch {
	case errors.As(err, &apiErr) && apiErr.ErrorCode == errRestoreExists:
		return bus.E(bus.Conflict, "room %s already has a stream", r.room).WithHint("run the command again with --dry-run")
	case errors.As(err, &apiErr) && slices.Contains(noSpaceCodes, apiErr.ErrorCode):
		return wrapStreamError(r.room, err)
	case errors.Is(err, nats.ErrMaxPayload):
		return bus.E(bus.Invalid, "the messages of room %s cannot be restored, because the servers' max_payload is too low: %w", r.room, err).
			WithHint("remove max_payload from nats.conf and local.conf, run unibusctl cluster apply, and repeat the command")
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

	prefix := binary.AppendUvarint(nil, uint64(len(name)))
	prefix = binary.AppendVarint(prefix, nanos)
	prefix = binary.AppendUvarint(prefix, seq)
	prefix = binary.AppendUvarint(prefix, uint64(len(header)))
	prefix = binary.AppendUvarint(prefix, uint64(len(data)))

	for _, part := range [][]byte{append(prefix, name...), header, data} {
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
	// A state room keeps one message per subject, so it is verified subject by subject.
	if r.topicDigests != nil {
		r.topicDigests[sha256.Sum256([]byte(m.Key))] = digestOf(m)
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

	// Apply the room's age limit, which BeginRestore left out so that nothing expired before it was verified.
	s, err := r.js.UpdateStream(ctx, r.config)
	if err != nil {
		return r.wrapError(err)
	}
	return stream.Verify(s.CachedInfo().Config, r.config)
}

// finishArchive sends the rest of the archive, and waits until the stream's leader has stored everything.
func (r *Restore) finishArchive(ctx context.Context) error {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.finished = true

	// An empty entry marks the end of the archive.
	if err := errors.Join(r.writeEntry("", time.Time{}, 0, nil, nil), r.archive.Close()); err != nil {
		return r.wrapError(err)
	}

	// Flush all remaining bytes.
	if err := r.sendChunks(ctx, 1); err != nil {
		return err
	}
	if err := r.window.drain(ctx); err != nil {
		return r.wrapRequestError(err)
	}

	_, err := r.request(ctx, r.window.subject, nil, loadTimeout) // an empty chunk ends the archive
	return err
}

// waitForReplicas waits until all three nodes have the complete stream. It gives up if no follower makes progress for
// loadTimeout.
func (r *Restore) waitForReplicas(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stallTimer := time.AfterFunc(loadTimeout, cancel)
	defer stallTimer.Stop()

	lastLag := map[string]uint64{}
	for {
		s, err := r.js.Stream(ctx, r.config.Name)
		if err == nil {
			cluster := s.CachedInfo().Cluster
			currentFollowers := 0
			if cluster != nil && cluster.Leader != "" {
				for _, peer := range cluster.Replicas {
					if peer.Lag > 0 && peer.Lag < lastLag[peer.Name] {
						stallTimer.Reset(loadTimeout)
					}
					lastLag[peer.Name] = peer.Lag
					if peer.Current && !peer.Offline && peer.Lag == 0 {
						currentFollowers++
					}
				}
			}
			if currentFollowers == stream.Replicas-1 {
				return nil
			}
			err = fmt.Errorf("%d of %d followers are current", currentFollowers, stream.Replicas-1)
		}

		if stream.Pause(ctx, pollInterval) != nil {
			return r.wrapError(fmt.Errorf("timed out waiting for the stream to be replicated to three nodes: %w", err))
		}
	}
}

// verifyDigest reads the restored messages back, and returns a bus.Internal error if they differ from those that were
// written.
func (r *Restore) verifyDigest(ctx context.Context) error {
	if r.topicDigests != nil { // a state room, which keeps one message per subject
		return r.verifyState(ctx)
	}

	got := NewDigest()
	stored, err := Read(ctx, r.nc, r.room, func(m stream.Record) error {
		if m.Revision <= r.extent.LastSeq { // skip messages published since the restore
			got.Add(m)
		}
		return nil
	})
	if err != nil {
		return err
	}

	switch {
	case stored.LastSeq >= r.extent.LastSeq && got.Sum() == r.digest.Sum():
		return nil
	case r.hasEvictedMessages(ctx):
		return bus.E(bus.Internal, "room %s was restored, but can't be compared with the backup, because it is full and new "+
			"messages have already replaced its oldest ones", r.room).
			WithHint("keep the backup if you need those messages, and repeat the command to continue")
	}
	return bus.E(bus.Internal, "room %s was restored, but differs from the backup: %d messages up to %d, not %d up to %d",
		r.room, stored.Messages, stored.LastSeq, r.extent.Messages,
		r.extent.LastSeq).WithHint("keep the backup; unibusctl status")
}

// hasEvictedMessages reports whether the stream has received new messages since the restore, and has dropped its oldest
// ones. It asks the server again, because that may have happened during the read.
func (r *Restore) hasEvictedMessages(ctx context.Context) bool {
	s, err := r.js.Stream(ctx, r.config.Name)
	if err != nil {
		return false
	}
	state := s.CachedInfo().State
	return state.LastSeq > r.extent.LastSeq && state.FirstSeq > r.extent.FirstSeq
}
