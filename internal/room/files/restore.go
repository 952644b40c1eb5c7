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
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

const (
	// A batch of files shares its round trips and one write of the directory. It must be stored within maxCommitMarkerAge, unless
	// it is a single file, which renews its marker.
	maxBatchFiles = 32
	maxBatchBytes = 8 << 20
	// abortTimeout limits the time for the removal of unfinished files. Reconcile removes the rest.
	abortTimeout = 900 * time.Millisecond
)

// Restore adds files from a backup to a room, with their original times, and reads them back to verify them. records
// yields what Save emitted, and blobs lists the files to restore, in the same order. Restore may return before it has
// read all records.
//
// It returns a bus.Conflict error if the room already has a file with one of the names. After an error, each file is
// either complete or absent.
func (s *Store) Restore(ctx context.Context, roomID bus.RoomID, blobs []record.StoredBlob, records <-chan stream.Record) error {
	var restored []record.StoredBlob
	for len(blobs) > 0 {
		n := batchLength(blobs)
		batch, err := s.restoreBatch(ctx, roomID, blobs[:n], records)
		if err != nil {
			return err
		}
		for _, u := range batch {
			restored = append(restored, u.info)
		}
		blobs = blobs[n:]
	}

	return s.verifyRestored(ctx, roomID, restored)
}

// batchLength returns how many files from the start of blobs fit into one batch. A file that is too large for a batch
// forms a batch by itself.
func batchLength(blobs []record.StoredBlob) int {
	var bytes int64
	for n, blob := range blobs {
		bytes += blob.Size
		if n == maxBatchFiles || bytes > maxBatchBytes {
			return max(n, 1)
		}
	}
	return len(blobs)
}

// uploadBatch is a group of uploads to one room that are committed together.
type uploadBatch []*Upload

// forEach calls do for all uploads concurrently and waits for the calls. It returns the error of the first upload that
// failed.
func (b uploadBatch) forEach(do func(*Upload) error) error {
	errs := make([]error, len(b))
	var wg sync.WaitGroup
	for i, u := range b {
		wg.Go(func() { errs[i] = do(u) })
	}
	wg.Wait()
	return cmp.Or(errs...)
}

// restoreBatch uploads the files in blobs, reading their chunks from records, and adds them all to the room with one
// write of its directory. It returns the finished uploads.
func (s *Store) restoreBatch(ctx context.Context, roomID bus.RoomID, blobs []record.StoredBlob, records <-chan stream.Record) (uploadBatch, error) {
	batch, err := s.newBatch(ctx, roomID, blobs)
	if err != nil {
		return nil, err
	}

	if err := batch.writeChunks(ctx, blobs, records); err != nil {
		batch.abort(ctx)
		return batch, err
	}

	err = s.updateDirectory(ctx, roomID, change.Caller{}, batch.addTo)
	if errors.Is(err, errUnconfirmed) { // the write may have succeeded, so leave the chunks to Reconcile
		for _, u := range batch {
			u.release()
		}
		return batch, err
	}
	if err != nil {
		batch.abort(ctx)
		return batch, err
	}

	return batch, batch.forEach(func(u *Upload) error {
		u.release()
		u.removeMarker(ctx)
		return nil
	})
}

// writeChunks stores the chunks of blobs, which it reads from records, and waits until they are stored. b has one
// upload for each of blobs.
func (b uploadBatch) writeChunks(ctx context.Context, blobs []record.StoredBlob, records <-chan stream.Record) error {
	// Write the markers first. A marker is a message that flags an upload in progress, by which the background cleanup
	// (Reconcile) finds its chunks if the restore is interrupted.
	if err := b.forEach(func(u *Upload) error { return u.renewMarker(ctx) }); err != nil {
		return err
	}

	for i, u := range b {
		if err := u.writeFromBackup(blobs[i].ID, records); err != nil {
			return err
		}
	}
	return b.forEach(func(u *Upload) error {
		u.writing.Wait()
		return u.chunkErr()
	})
}

// abort aborts every upload of b, even if ctx is canceled.
func (b uploadBatch) abort(ctx context.Context) {
	_ = b.forEach(func(u *Upload) error { // the callback never fails
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), abortTimeout)
		defer cancel()
		u.Abort(ctx)
		return nil
	})
}

// newBatch reserves space for the files in blobs, and creates an Upload for each. The uploads share one limit on the
// number of chunks in flight.
func (s *Store) newBatch(ctx context.Context, roomID bus.RoomID, blobs []record.StoredBlob) (batch uploadBatch, _ error) {
	var totalBytes int64
	for _, blob := range blobs {
		totalBytes += blob.Size
	}
	if err := s.checkSpace(ctx, totalBytes); err != nil {
		return nil, err
	}

	// Count the files against the room's limit while they are being uploaded.
	s.mu.Lock()
	s.pendingBytes[roomID] += totalBytes
	s.mu.Unlock()

	batchSlots := make(slots, uploadSlots)
	for _, blob := range blobs {
		u := s.newUpload(roomID, blob.BlobInfo, batchSlots)
		u.ctx, u.cancel = context.WithCancel(ctx)
		batch = append(batch, u)
	}
	return batch, nil
}

// writeFromBackup reads one file's chunks from the backup's records and writes them to u. savedID is the file's ID in
// the backup.
func (u *Upload) writeFromBackup(savedID string, records <-chan stream.Record) error {
	for r := range records {
		// A record's key is the file's ID, a dot and a suffix. A special suffix marks the end of the file.
		switch fileID, keySuffix, _ := strings.Cut(r.Key, "."); {
		case fileID != savedID: // skip the records of other files
		case keySuffix == EndRecordSuffix:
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

// addTo returns d, a room's list of files, with the batch's uploaded files added. The caller has just read d, and
// stores the result with a compare-and-set. addTo fails if a name is taken, the room is full, or an upload has paused
// for too long.
func (b uploadBatch) addTo(d record.BlobDirectory) (_ record.BlobDirectory, err error) {
	for _, u := range b {
		if _, exists := findBlob(d, u.info.Name); exists {
			return d, AlreadyExistsError(u.room, u.info.Name)
		}

		// An upload shows that it is alive by renewing a marker message. If the marker gets too old, a background
		// cleanup rewrites the directory and then removes the upload's chunks. A cleanup before d was read is caught by
		// this check, and a later one makes the caller's compare-and-set fail.
		if u.markerAge() > maxCommitMarkerAge {
			return d, bus.E(bus.Unavailable, "the upload paused for too long")
		}

		// Add the file, if it fits within the room's limits.
		if d, err = u.store.withFile(d, u.info, 0 /* bytes to set aside for other uploads */); err != nil {
			return d, err
		}
	}
	return d, nil
}

// verifyRestored reads restored files back. It checks that the room lists each file, and that the contents match the
// file's digest.
func (s *Store) verifyRestored(ctx context.Context, roomID bus.RoomID, blobs []record.StoredBlob) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	contents := s.prefetchFiles(ctx, roomID, blobs)
	dir, _, err := s.readDirectory(ctx, roomID)
	if err != nil {
		return err
	}

	for _, blob := range blobs {
		sum := sha256.New()
		if err := contents.read(blob, func(p []byte) error { sum.Write(p); return nil }); err != nil {
			return err
		}

		i, isListed := findBlob(dir, blob.Name)
		if !isListed || dir.Blobs[i].SHA256 != blob.SHA256 || hex.EncodeToString(sum.Sum(nil)) != blob.SHA256 {
			return bus.E(bus.Internal, "file %s of room %s differs from the backup after its restore", blob.Name, roomID).WithHint("keep the backup")
		}
	}
	return nil
}
