package history

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/snapshot"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
)

const (
	// maxChunkInterval is the longest pause allowed between two chunks of a restore; longer pauses are filled with
	// padding. The server aborts a restore after 5 s of silence, and reading the next message from the backup may take
	// longer than that.
	maxChunkInterval = time.Second

	// These limit how much of a restore may be unacknowledged.
	maxChunksInFlight   = 8
	maxMessagesInFlight = 512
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

	mu       sync.Mutex // guards the rest
	upload   *snapshot.Upload
	sendErr  error // set if the server has missed a chunk
	finished bool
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

	state := jsapi.Fields{
		"messages": extent.Messages, "bytes": 0, "first_seq": extent.FirstSeq,
		"last_seq": extent.LastSeq, "consumer_count": 0,
	}
	chunkSubject, err := r.requestRestore(ctx, state)
	if err != nil {
		return nil, err
	}

	window := snapshot.FixedWindow{Chunks: maxChunksInFlight, Messages: maxMessagesInFlight}
	r.upload, err = snapshot.NewUpload(nc, chunkSubject, state, window)
	if err != nil {
		return nil, r.wrapError(err)
	}
	go r.keepAlive(ctx)
	return r, nil
}

// requestRestore asks the server to begin the restore, and returns the subject for the archive's chunks.
func (r *Restore) requestRestore(ctx context.Context, state jsapi.Fields) (chunkSubject string, err error) {
	config := r.config
	config.MaxAge = 0 // nothing may expire before the messages are read back
	request, err := json.Marshal(jsapi.Fields{"config": config, "state": state})
	if err != nil {
		return "", bus.E(bus.Internal, "encode the restore of room %s: %w", r.room, err)
	}

	data, err := stream.Request(ctx, r.nc, "$JS.API.STREAM.RESTORE."+config.Name, request, snapshot.AckTimeout)
	if err != nil {
		return "", r.wrapRequestError(err)
	}
	var response struct {
		Subject string `json:"deliver_subject"`
	}
	if err := jsapi.Decode(data, &response); err != nil {
		return "", r.wrapRequestError(err)
	}
	return response.Subject, nil
}

// keepAlive sends padding while no message is written, so that the server does not time out the restore.
func (r *Restore) keepAlive(ctx context.Context) {
	for tick.Pause(ctx, maxChunkInterval/2) == nil {
		r.mu.Lock()
		isDone := r.finished || r.sendErr != nil
		if !isDone {
			r.sendErr = r.upload.PadIfIdle(ctx, maxChunkInterval/2) // the next Write returns any error
		}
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
	r.upload.Close()
}

// wrapRequestError wraps the error of a failed request. A missing permission looks like a server that does not respond,
// so it adds the connection's last error if that is a permission violation.
func (r *Restore) wrapRequestError(err error) error {
	if e, isAPIError := errors.AsType[*jsapi.Error](err); isAPIError { // use the type of the package's other requests
		err = &jetstream.APIError{Code: e.Code, ErrorCode: jetstream.ErrorCode(e.ErrCode), Description: e.Description}
	}
	if last := r.nc.LastError(); errors.Is(last, nats.ErrPermissionViolation) {
		err = errors.Join(err, last)
	}
	return r.wrapError(err)
}

// wrapError converts err to a bus.Error that says why the restore failed, with a hint for the operator.
func (r *Restore) wrapError(err error) error {
	var apiErr *jetstream.APIError
	switch {
	case errors.As(err, &apiErr) && apiErr.ErrorCode == jsapi.CodeStreamExists:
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

	entry := snapshot.Message{Subject: m.Key, Seq: m.Revision, Header: encodeHeader(m.Header), Data: m.Value}
	if !m.At.IsZero() {
		entry.Nanos = m.At.UnixNano()
	}
	if r.sendErr == nil {
		r.sendErr = r.upload.Add(ctx, entry)
	}
	if r.sendErr != nil {
		return r.wrapRequestError(r.sendErr)
	}
	return nil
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
	if r.sendErr == nil {
		r.sendErr = r.upload.Finish(ctx)
	}
	if r.sendErr != nil {
		return r.wrapRequestError(r.sendErr)
	}
	return nil
}

// waitForReplicas waits until all three nodes have the complete stream. It gives up if no follower makes progress for
// snapshot.LoadTimeout.
func (r *Restore) waitForReplicas(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stallTimer := time.AfterFunc(snapshot.LoadTimeout, cancel)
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
						stallTimer.Reset(snapshot.LoadTimeout)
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

		if tick.Pause(ctx, pollInterval) != nil {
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
