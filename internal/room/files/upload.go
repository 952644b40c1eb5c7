package files

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/tick"
)

const (
	// An upload shows that it is alive by rewriting a marker message every markerRenewInterval. It cannot be committed
	// once the marker is older than maxCommitMarkerAge. Reconcile removes the upload once the marker is older than
	// staleMarkerAge. The gap between the two limits allows for clock differences and for a pause of either process.
	markerRenewInterval = time.Minute
	maxCommitMarkerAge  = 5 * time.Minute
	staleMarkerAge      = 15 * time.Minute
)

// Upload is one file that is being stored in a room. Only one goroutine may use it.
// It ends with Commit or Abort.
type Upload struct {
	store           *Store
	ctx             context.Context // canceled to stop storing chunks
	cancel          context.CancelFunc
	room            bus.RoomID
	info            record.StoredBlob
	chunks          int64 // number of chunks written so far
	markerRenewedAt time.Time
	window          window
	writing         sync.WaitGroup // chunk writes in flight

	mu  sync.Mutex
	err error // first errors of storing chunks
}

// newUpload returns an Upload with a random file ID. ownSlots limits its chunks in flight, apart from those it borrows
// from s.
func (s *Store) newUpload(roomID bus.RoomID, info bus.BlobInfo, ownSlots slots) *Upload {
	randomID := make([]byte, 16)
	_, _ = rand.Read(randomID) // never fails
	return &Upload{store: s, room: roomID, info: record.StoredBlob{BlobInfo: info, ID: hex.EncodeToString(randomID)}, window: window{ownSlots, s.sharedSlots}}
}

// Begin starts the upload of a file whose size is known. It checks the room's limits, reserves space, and writes the
// upload's marker, by which Reconcile can find the chunks if the upload is interrupted. It returns a bus.Conflict error
// if the room or the store has no space for the file. Commit checks the space again.
func (s *Store) Begin(ctx context.Context, roomID bus.RoomID, info bus.BlobInfo) (*Upload, error) {
	var err error
	if info.Name, err = bus.ParseBlobName(string(info.Name)); err != nil {
		return nil, err
	}

	dir, _, err := s.readDirectory(ctx, roomID)
	if err != nil {
		return nil, err
	}

	u := s.newUpload(roomID, info, make(slots, uploadSlots))
	if err := s.addPending(dir, u); err != nil {
		return nil, err
	}

	// Reserve stream space last, so that a rejected upload reserves nothing.
	u.ctx, u.cancel = context.WithCancel(ctx)
	if err := s.checkSpace(ctx, info.Size); err != nil {
		u.release()
		return nil, err
	}
	if err := u.renewMarker(ctx); err != nil {
		u.release()
		return nil, err
	}
	return u, nil
}

// addPending counts u as pending in its room, whose directory is dir. It returns an error if the file doesn't fit into
// the room together with this process's other uploads.
func (s *Store) addPending(dir record.BlobDirectory, u *Upload) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	if _, err := s.withFile(dir, u.info, s.pendingBytes[u.room]); err != nil { // called only for its check of the limits
		return err
	}
	s.pendingBytes[u.room] += u.info.Size
	return nil
}

// release stops the upload's chunk writes, waits for them, and removes the file from the room's pending bytes. It
// leaves the stored chunks in place.
func (u *Upload) release() {
	u.cancel()
	u.writing.Wait()

	u.store.mu.Lock()
	defer u.store.mu.Unlock()
	u.store.pendingBytes[u.room] -= u.info.Size
	if u.store.pendingBytes[u.room] <= 0 {
		delete(u.store.pendingBytes, u.room)
	}
}

// withFile returns a copy of the directory with the file added, replacing one of the same name. pendingBytes is the size
// of other uploads in progress. It returns a bus.Invalid error if the file alone exceeds the room's limit, and a
// bus.Conflict error if the room is full.
func (s *Store) withFile(d record.BlobDirectory, blob record.StoredBlob, pendingBytes int64) (record.BlobDirectory, error) {
	i, exists := findBlob(d, blob.Name)
	blobs := slices.Clone(d.Blobs)
	if exists {
		blobs[i] = blob
	} else {
		blobs = slices.Insert(blobs, i, blob)
	}

	total := pendingBytes
	for _, blob := range blobs {
		total += blob.Size
	}

	limits := s.cfg.Limits
	switch {
	case len(blobs) > min(limits.Count, bus.MaxBlobCount):
		return d, bus.E(bus.Conflict, "room %s has %d files and has reached its limit", d.Room,
			len(d.Blobs)).WithHint("unibusctl room rm %s FILE; the limit is UNIBUS_BLOB_LIMITS, at most %d", d.Room, bus.MaxBlobCount)
	case blob.Size > limits.Bytes:
		return d, bus.E(bus.Invalid, "a file may have at most %d bytes", limits.Bytes).WithHint("ask an operator to raise UNIBUS_BLOB_LIMITS")
	case total > limits.Bytes:
		return d, bus.E(bus.Conflict, "the files in room %s would total %d bytes, but the limit is %d (including uploads in progress)",
			d.Room,
			total, limits.Bytes).
			WithHint("unibusctl room files %s; delete files that you don't need, or ask an operator to raise UNIBUS_BLOB_LIMITS",
				d.Room)
	}

	d.Blobs = blobs
	return d, nil
}

// renewMarker rewrites the upload's marker message, which tells the background cleanup (Reconcile) that the upload is
// active and that its chunks must be kept.
func (u *Upload) renewMarker(ctx context.Context) error {
	before := u.store.cfg.Now()
	if err := u.store.writeMarker(ctx, u.room, u.info.ID); err != nil {
		return err
	}
	u.markerRenewedAt = before
	return nil
}

// markerAge returns the time since the upload last renewed its marker message. It uses the larger of the monotonic and
// wall-clock durations, because the monotonic clock may stop while a host sleeps.
func (u *Upload) markerAge() time.Duration {
	now := u.store.cfg.Now()
	return max(now.Sub(u.markerRenewedAt), now.Round(0).Sub(u.markerRenewedAt.Round(0)))
}

// writeMarker writes a marker message for a file. Once the marker is stale, Reconcile removes the file's chunks unless
// the room's directory lists the file.
func (s *Store) writeMarker(ctx context.Context, roomID bus.RoomID, blobID string) error {
	ctx, cancel := context.WithTimeout(ctx, chunkTotalTimeout)
	defer cancel()
	return s.publishWithRetry(ctx, markerSubject(roomID, blobID), []byte(s.cfg.View.Instance()))
}

// publishWithRetry publishes one message, retrying temporary failures until ctx is canceled. Storing the message twice
// is harmless. If the error wraps errUnconfirmed, an attempt got no response, and the message may still be stored
// later.
func (s *Store) publishWithRetry(ctx context.Context, subject string, data []byte) error {
	unconfirmed := false
	wrapError := func(err error) *bus.Error {
		e := s.wrapStoreError(err, "the file cannot be stored now")
		if unconfirmed {
			e.Err = errors.Join(errUnconfirmed, e.Err)
		}
		return e
	}

	for {
		// Finish each attempt even if ctx is canceled. Otherwise the message could arrive after the purge that should
		// remove it.
		attemptCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), chunkTimeout)
		_, err := s.publish(attemptCtx, subject, data)
		cancel()
		if err == nil {
			return nil
		}

		unconfirmed = unconfirmed || !isRejected(err)
		if err := wrapError(err); err.Code != bus.Unavailable {
			return err
		}
		if tick.Pause(ctx, retryInterval) != nil {
			return wrapError(err)
		}
	}
}

// Buffer returns a pooled chunk buffer to fill and pass to Upload.Write. The caller may also just discard it.
func (s *Store) Buffer() *[ChunkSize]byte { return s.buffers.Get().(*[ChunkSize]byte) }

// Write stores the first n bytes of buf as the file's next chunk, and renews the marker that shows the upload as
// active. Every chunk but the last must be full. Write returns before the chunk is stored, so an error refers to an
// earlier chunk. It blocks while too many chunks are in flight. The caller must not use buf afterwards.
func (u *Upload) Write(buf *[ChunkSize]byte, n int) error {
	if err := u.chunkErr(); err != nil {
		return err
	}
	if u.markerAge() > markerRenewInterval {
		if err := u.renewMarker(u.ctx); err != nil {
			return err
		}
	}

	slot := u.window.acquire(u.ctx.Done())
	if slot == nil {
		if err := u.chunkErr(); err != nil {
			return err
		}
		return bus.E(bus.Unavailable, "the upload was interrupted: %w", context.Cause(u.ctx))
	}

	subject := chunkSubject(u.room, u.info.ID, u.chunks)
	u.chunks++
	u.writing.Go(func() {
		defer slot.release()
		ctx, cancel := context.WithTimeout(u.ctx, chunkTotalTimeout)
		defer cancel()
		if err := u.store.publishWithRetry(ctx, subject, buf[:n]); err != nil {
			u.mu.Lock()
			u.err = errors.Join(u.err, err)
			u.mu.Unlock()
			u.cancel()
			return
		}
		u.store.buffers.Put(buf) // return the buffer to the pool
	})
	return nil
}

func (u *Upload) chunkErr() error {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.err
}

// Abort cancels the upload and removes its stored chunks. If an unconfirmed chunk may still arrive, Abort keeps the
// upload's marker message, so that the background cleanup (Reconcile) finds and removes that chunk later.
func (u *Upload) Abort(ctx context.Context) {
	u.release()
	if err := u.chunkErr(); !errors.Is(err, errUnconfirmed) {
		u.store.removeChunks(ctx, u.room, u.info.ID) // removes the marker too
		return
	}

	// Remove only the chunks, and keep the marker.
	if err := u.store.purge(ctx, chunksFilter(u.room, u.info.ID)); err != nil {
		u.store.cfg.Log.Warn("chunks not removed; the reconciler will", "room", u.room, "blob", u.info.ID, "err", err)
	}
}

// Commit completes an upload. It waits until all chunks are stored, and then makes the file visible by adding it to the
// room's directory (its list of files) with one compare-and-set. A file of the same name is replaced. If mustBeNew is
// true, such a file causes a bus.Conflict error instead.
//
// Just before the write, Commit checks c's permission again. Changes to c's access are not acknowledged until the write
// completes.
//
// After a bus.Unavailable error, the file may exist. After any other error, nothing has changed and the chunks are
// removed.
func (u *Upload) Commit(ctx context.Context, c change.Caller, mustBeNew bool) (bus.BlobInfo, error) {
	u.writing.Wait()
	if err := u.chunkErr(); err != nil {
		u.Abort(ctx)
		return bus.BlobInfo{}, err
	}

	// Concurrent uploads may together have filled the store beyond its limit, which is reported as a Conflict. This
	// file's chunks are already counted.
	if err := u.store.checkSpace(ctx, 0 /* additional bytes */); bus.CodeOf(err) == bus.Conflict {
		u.Abort(ctx)
		return bus.BlobInfo{}, err
	}

	var replacedIDs []string // the ID of the file that this one replaces, or empty
	err := u.store.updateDirectory(ctx, u.room, c, func(d record.BlobDirectory) (record.BlobDirectory, error) {
		replacedIDs = replacedIDs[:0] // this function runs again after a lost compare-and-set
		if i, exists := findBlob(d, u.info.Name); exists {
			if mustBeNew {
				return d, AlreadyExistsError(u.room, u.info.Name)
			}
			replacedIDs = append(replacedIDs, d.Blobs[i].ID)
		}
		// An upload shows that it is alive by renewing a marker message. If the marker gets too old, the background
		// cleanup rewrites the directory and then removes the upload's chunks. So check the age here, after d was read:
		//   - If the cleanup ran before the read, this check fails.
		//   - If it runs after the read, its rewrite makes the compare-and-set fail.
		if u.markerAge() > maxCommitMarkerAge {
			return d, bus.E(bus.Unavailable, "the upload paused for too long")
		}

		// The replaced file's chunks are removed below. In case this process dies first, give that file a marker too.
		// The cleanup finds leftover chunks only by their markers.
		for _, blobID := range replacedIDs {
			if err := u.store.writeMarker(ctx, u.room, blobID); err != nil {
				return d, err
			}
		}
		u.info.CreatedAt = u.store.cfg.Now().UTC().Truncate(time.Millisecond)
		return u.store.withFile(d, u.info, 0 /* bytes to set aside for other uploads */)
	})
	switch {
	case errors.Is(err, errUnconfirmed):
		u.release() // the file may exist, so keep the chunks and let the cleanup decide
		return bus.BlobInfo{}, err
	case err != nil:
		u.Abort(ctx)
		return bus.BlobInfo{}, err
	}

	// The file is in the directory. Stop tracking the upload, and delete what is no longer needed.
	u.release()
	for _, blobID := range replacedIDs {
		u.store.removeChunks(ctx, u.room, blobID)
	}
	u.removeMarker(ctx)
	return u.info.BlobInfo, nil
}

func (u *Upload) removeMarker(ctx context.Context) {
	if err := u.store.purge(ctx, markerSubject(u.room, u.info.ID)); err != nil {
		u.store.cfg.Log.Warn("marker not removed; the reconciler will", "room", u.room, "blob", u.info.ID, "err", err)
	}
}

// AlreadyExistsError returns the bus.Conflict error for an upload whose name is already used by a file in the room.
func AlreadyExistsError(id bus.RoomID, name bus.BlobName) error {
	return bus.E(bus.Conflict, "room %s already has a file %s", id, name).WithHint("unibusctl room put %s FILE --replace", id)
}
