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
	// restoreChunkSize is how many bytes of the archive are sent at once. The next chunk
	// follows when the server has confirmed the last one. It gives up if its disk needs
	// more than 5 s for one.
	restoreChunkSize = 64 << 10
	// maxChunkInterval is the longest pause between two chunks. The server gives up after 5 s,
	// and the medium of a backup may need longer for the next message.
	maxChunkInterval = time.Second
	// chunkAckTimeout limits the wait for a chunk's acknowledgement. loadTimeout applies to the last chunk, which is
	// acknowledged when the leader has everything on disk.
	chunkAckTimeout = 20 * time.Second
	loadTimeout     = 2 * time.Minute
)

// Restore fills the stream of a durable room that has no stream yet. Call Write for
// each message in order, and then Finish, or else Abandon, after which no stream remains.
// A Restore is not safe for concurrent use.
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

	chunkSubject string // subject on which the server accepts the archive

	mu         sync.Mutex // guards the rest
	archive    *s2.Writer
	unsent     bytes.Buffer // parts of the archive that are still to be sent
	lastSentAt time.Time
	sendErr    error // set if the server has missed a chunk
	finished   bool
}

// BeginRestore prepares the server for the messages of a room. extent is their number
// and range, as the backup states them.
//
// It uses the restore function of nats-server, with an archive that is made from the
// messages. Publishing the messages again would change their times, on which the
// room's retention and `since` depend, and would drop messages with equal ids. No
// service may record the room yet, because it would already have created the stream.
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
	if r.chunkSubject, err = r.request(ctx, "$JS.API.STREAM.RESTORE."+r.config.Name, request, chunkAckTimeout); err != nil {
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

// Abandon ends a Restore that will not be finished. The server then soon forgets it. After
// Finish it does nothing.
func (r *Restore) Abandon() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.finished = true
}

// newArchive returns a writer in the format that the server reads. It uses no
// goroutine, and ends each block before it returns.
func newArchive(w io.Writer) *s2.Writer {
	return s2.NewWriter(w, s2.WriterUncompressed(), s2.WriterConcurrency(1), s2.WriterBlockSize(restoreChunkSize))
}

// request sends the restore request or a chunk. It returns the subject for the chunks, which only the response to the
// request contains. The error tells a missing permission from a server that does not respond.
func (r *Restore) request(ctx context.Context, subject string, data []byte, timeout time.Duration) (to string, err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	m, err := r.nc.RequestWithContext(ctx, subject, data)
	if err != nil {
		if last := r.nc.LastError(); last != nil && errors.Is(last, nats.ErrPermissionViolation) {
			err = errors.Join(err, last)
		}
		return "", r.wrapError(err)
	}
	var answer struct {
		Error *jetstream.APIError `json:"error"`
		To    string              `json:"deliver_subject"`
	}
	if len(m.Data) > 0 { // a chunk may get an empty answer
		err = json.Unmarshal(m.Data, &answer)
	}
	if answer.Error != nil {
		err = answer.Error
	}
	if err != nil {
		return "", r.wrapError(err)
	}
	return answer.To, nil
}

func (r *Restore) wrapError(err error) error {
	var api *jetstream.APIError
	switch {
	case errors.As(err, &api) && api.ErrorCode == errRestoreExists:
		return bus.E(bus.Conflict, "there is a stream of room %s already", r.room).WithHint("the same command with --dry-run")
	case errors.As(err, &api) && slices.Contains(noSpaceCodes, api.ErrorCode):
		return wrapStreamError(r.room, err)
	case errors.Is(err, nats.ErrPermissionViolation):
		return bus.E(bus.Unavailable, "the messages of room %s cannot be restored: the servers do not let this key: %w", r.room, err).
			WithHint("unibusctl config render, and deploy: the right is new")
	}
	return bus.E(bus.Unavailable, "the messages of room %s cannot be restored: %w", r.room, err).WithHint("the same command goes on")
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

// Write adds the next message. The error is Invalid if it cannot be a message of the
// room, or is not in order.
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

// sendChunks sends finished parts of the archive while there are at least that many bytes.
func (r *Restore) sendChunks(ctx context.Context, minBytes int) error {
	for r.sendErr == nil && r.unsent.Len() >= minBytes {
		_, r.sendErr = r.request(ctx, r.chunkSubject, r.unsent.Next(restoreChunkSize), chunkAckTimeout)
		r.lastSentAt = time.Now()
	}
	return r.sendErr
}

// Finish completes the restore. It returns nil when three nodes have the stream, the
// messages read back have the same digest as those written, and the stream has the
// settings of the room.
func (r *Restore) Finish(ctx context.Context) error {
	if r.count != r.extent.Messages || r.lastSeq > r.extent.LastSeq {
		return bus.E(bus.Invalid, "the backup has %d messages of room %s, not the %d that it says", r.count, r.room, r.extent.Messages)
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
	_, err := r.request(ctx, r.chunkSubject, nil, loadTimeout) // an empty chunk ends the archive
	return err
}

// waitForReplicas waits until three nodes have the complete stream.
func (r *Restore) waitForReplicas(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, loadTimeout)
	defer cancel()
	for {
		s, err := r.js.Stream(ctx, r.config.Name)
		if err == nil {
			c, current := s.CachedInfo().Cluster, 0
			if c != nil && c.Leader != "" {
				for _, p := range c.Replicas {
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
			return r.wrapError(fmt.Errorf("the stream is not on three nodes in time: %w", err))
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
		return bus.E(bus.Internal, "room %s was restored and does not hold what the backup holds: %d messages up to %d, not %d up to %d",
			r.room, extent.Messages, extent.LastSeq, r.extent.Messages,
			r.extent.LastSeq).WithHint("keep the backup; unibusctl cluster check")
	}
	return nil
}
