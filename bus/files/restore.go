package files

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"strings"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/change"
	"unibus.internal/bus/stream"
)

const (
	// A batch of files shares its round trips and one write of the directory. It must be stored within maxCommitMarkerAge, unless
	// it is a single file, which renews its marker.
	maxBatchFiles = 32
	maxBatchBytes = 8 << 20
	// abortTimeout limits the time for the removal of unfinished files. Reconcile removes the rest.
	abortTimeout = 900 * time.Millisecond
)

// Restore adds files from a copy to a room, with their original times, and reads them back. records yields what Save has emitted, and
// blobs names the wanted files in the same order. It returns a bus.Conflict error if the room has one of their names. After an error,
// each file is whole or absent. It need not read records to their end.
func (s *Store) Restore(ctx context.Context, id bus.RoomID, blobs []bus.StoredBlob, records <-chan stream.Record) error {
	var restored []bus.StoredBlob
	for len(blobs) > 0 {
		n := batchLength(blobs)
		batch, err := s.restoreBatch(ctx, id, blobs[:n], records)
		if err != nil {
			return err
		}
		for _, u := range batch {
			restored = append(restored, u.info)
		}
		blobs = blobs[n:]
	}
	return s.verifyRestored(ctx, id, restored)
}

// batchLength returns how many of the first files form a batch.
func batchLength(blobs []bus.StoredBlob) int {
	var bytes int64
	for n, blob := range blobs {
		if bytes += blob.Size; n == maxBatchFiles || bytes > maxBatchBytes {
			return max(n, 1)
		}
	}
	return len(blobs)
}

// uploadBatch has uploads to one room that are committed together.
type uploadBatch []*Upload

// forEach calls do for all uploads at once.
func (b uploadBatch) forEach(do func(*Upload) error) error {
	failed := make([]error, len(b))
	var all sync.WaitGroup
	for i, u := range b {
		all.Go(func() { failed[i] = do(u) })
	}
	all.Wait()
	return cmp.Or(failed...)
}

func (s *Store) restoreBatch(ctx context.Context, id bus.RoomID, blobs []bus.StoredBlob, records <-chan stream.Record) (uploadBatch, error) {
	batch, err := s.newBatch(ctx, id, blobs)
	if err != nil {
		return nil, err
	}
	err = batch.forEach(func(u *Upload) error { return u.renewMarker(ctx) })
	for i := 0; i < len(batch) && err == nil; i++ {
		err = batch[i].writeCopy(blobs[i].ID, records)
	}
	if err == nil {
		err = batch.forEach(func(u *Upload) error { u.writing.Wait(); return u.chunkErr() })
	}
	mayBeListed := false
	if err == nil {
		err = s.updateDirectory(ctx, id, change.Caller{}, batch.addTo)
		mayBeListed = errors.Is(err, errUnconfirmed)
	}
	return batch, batch.forEach(func(u *Upload) error {
		switch {
		case err == nil:
			u.release()
			u.removeMarker(ctx)
		case mayBeListed: // the chunks stay until Reconcile has looked
			u.release()
		default:
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), abortTimeout)
			defer cancel()
			u.Abort(ctx)
		}
		return err
	})
}

// newBatch reserves the space for the files. Their uploads share one window.
func (s *Store) newBatch(ctx context.Context, id bus.RoomID, blobs []bus.StoredBlob) (batch uploadBatch, _ error) {
	var bytes int64
	for _, blob := range blobs {
		if err := s.checkNameAllowed(blob.Name); err != nil {
			return nil, err
		}
		bytes += blob.Size
	}
	if err := s.checkSpace(ctx, bytes); err != nil {
		return nil, err
	}
	s.mu.Lock()
	s.pendingBytes[id] += bytes
	s.mu.Unlock()
	window := make(slots, uploadSlots)
	for _, blob := range blobs {
		u := s.newUpload(id, blob.BlobInfo, window)
		u.ctx, u.cancel = context.WithCancel(ctx)
		batch = append(batch, u)
	}
	return batch, nil
}

// writeCopy writes the chunks of the file that has savedID in the copy, and skips the records before them.
func (u *Upload) writeCopy(savedID string, records <-chan stream.Record) error {
	for r := range records {
		switch id, what, _ := strings.Cut(r.Key, "."); {
		case id != savedID:
		case what == EndRecordSuffix:
			return nil
		default:
			buf := u.store.Buffer()
			if err := u.Write(buf, copy(buf[:], r.Value)); err != nil {
				return err
			}
		}
	}
	return bus.E(bus.Invalid, "the backup ends partway through file %s of room %s", u.info.Name, u.room)
}

// addTo returns the directory with the files of the batch.
func (b uploadBatch) addTo(d bus.BlobDirectory) (_ bus.BlobDirectory, err error) {
	for _, u := range b {
		if _, there := findBlob(d, u.info.Name); there {
			return d, AlreadyExistsError(u.room, u.info.Name)
		}
		if u.markerAge() > maxCommitMarkerAge { // after the directory was read: see Commit
			return d, bus.E(bus.Unavailable, "the upload paused for too long")
		}
		if d, err = u.store.withFile(d, u.info, 0); err != nil {
			return d, err
		}
	}
	return d, nil
}

// verifyRestored checks that the room lists the files, and that their contents have their digests.
func (s *Store) verifyRestored(ctx context.Context, id bus.RoomID, blobs []bus.StoredBlob) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	contents := s.prefetchFiles(ctx, id, blobs)
	d, _, err := s.readDirectory(ctx, id)
	if err != nil {
		return err
	}
	for _, blob := range blobs {
		sum := sha256.New()
		if err := contents.read(blob, func(p []byte) error { sum.Write(p); return nil }); err != nil {
			return err
		}
		i, isListed := findBlob(d, blob.Name)
		if !isListed || d.Blobs[i].SHA256 != blob.SHA256 || hex.EncodeToString(sum.Sum(nil)) != blob.SHA256 {
			return bus.E(bus.Internal, "file %s of room %s differs from the backup after its restore", blob.Name, id).WithHint("keep the backup")
		}
	}
	return nil
}
