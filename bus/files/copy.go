package files

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/change"
	"unibus.internal/bus/stream"
)

// A copy of a room's files is a sequence of records:
//
//	<id>.00000000, <id>.00000001, ...   the chunks of one file
//	<id>.file                           its description, a bus.StoredBlob
//
// Chunks without a description are not a file: somebody removed it during the copy.

// EndRecordSuffix is the key suffix of the record that ends a file in a backup copy. The full key is <id>.file.
const EndRecordSuffix = "file"

// Save copies a room's files by calling each with their records, one file after another. It returns the files that it
// copied completely. A file's end record is emitted only if the whole file was read and its digest matches. A file that is
// removed or replaced during the copy gets no end record. Memory use does not depend on file size.
func (s *Store) Save(ctx context.Context, id bus.RoomID, each func(stream.Record) error) ([]bus.StoredBlob, error) {
	d, _, err := s.readDirectory(ctx, id)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	contents := s.prefetchFiles(ctx, id, d.Blobs)
	check := CopyChecker{Room: id}
	for _, blob := range d.Blobs {
		n := uint64(0)
		emit := func(what string, value []byte) error {
			n++
			r := stream.Record{Key: blob.ID + "." + what, Revision: n, At: blob.CreatedAt, Value: value}
			if err := check.Add(r); err != nil {
				return &abortError{bus.E(bus.Internal, "file %s: %w", blob.Name,
					err).WithHint("unibusctl room rm %s %s, or leave files out: --without-files", id, blob.Name)}
			}
			if err := each(r); err != nil {
				return &abortError{err}
			}
			return nil
		}
		err := contents.read(blob, func(p []byte) error { return emit(fmt.Sprintf("%08d", n), p) })
		if err == nil {
			var value []byte
			if value, err = json.Marshal(blob); err == nil {
				err = emit(EndRecordSuffix, value)
			}
		}
		var stop *abortError
		switch {
		case errors.As(err, &stop):
			return check.Files, stop.error
		case bus.CodeOf(err) == bus.NotFound:
		case err != nil:
			return check.Files, fmt.Errorf("file %s of room %s: %w", blob.Name, id, err)
		}
	}
	return check.Files, nil
}

// CopyChecker validates the records that Store.Save produced for one room, and collects the complete files in Files.
type CopyChecker struct {
	Room  bus.RoomID
	Files []bus.StoredBlob

	id        string // ID of the current file
	nextChunk uint64
	size      int64
	digest    hash.Hash
	names     map[bus.BlobName]bool
}

// Add validates the next record of the copy. It returns a bus.Invalid error if the copy is damaged.
func (c *CopyChecker) Add(r stream.Record) error {
	wrong := func(why string) error {
		return bus.E(bus.Invalid, "the copy of the files of room %s is damaged at %.60q: %s", c.Room, r.Key, why)
	}
	id, what, _ := strings.Cut(r.Key, ".")
	if id != c.id || c.digest == nil {
		c.id = id
		c.nextChunk = 0
		c.size = 0
		c.digest = sha256.New()
	}
	if what != EndRecordSuffix {
		if what != fmt.Sprintf("%08d", c.nextChunk) {
			return wrong("a chunk is missing")
		}
		if len(r.Value) == 0 || len(r.Value) > ChunkSize || c.size != int64(c.nextChunk)*ChunkSize {
			return wrong("a chunk has the wrong size")
		}
		c.nextChunk++
		c.size += int64(len(r.Value))
		c.digest.Write(r.Value)
		return nil
	}
	var blob bus.StoredBlob
	if err := json.Unmarshal(r.Value, &blob); err != nil {
		return wrong("the description of the file is unreadable")
	}
	one := bus.BlobDirectory{V: bus.BlobDirectoryVersion, Room: c.Room, Blobs: []bus.StoredBlob{blob}}
	switch err := one.Validate(); {
	case err != nil:
		return wrong(err.Error())
	case blob.ID != id || c.names[blob.Name]:
		return wrong("the description belongs to another file, or its name is a duplicate")
	case blob.Size != c.size || blob.SHA256 != hex.EncodeToString(c.digest.Sum(nil)):
		return wrong("the file does not match its size or digest")
	}
	if c.names == nil {
		c.names = map[bus.BlobName]bool{}
	}
	c.names[blob.Name] = true
	c.Files = append(c.Files, blob)
	c.id = ""
	c.digest = nil
	return nil
}

// StoredBlobs returns the metadata of a room's files, including the storage IDs, which a backup must preserve. Like List,
// it reflects every change that completed before the call.
func (s *Store) StoredBlobs(ctx context.Context, id bus.RoomID) ([]bus.StoredBlob, error) {
	d, _, err := s.readDirectory(ctx, id)
	return d.Blobs, err
}

// HasDirectorySince reports whether the store was created before at and has a file directory for the room. If so, a
// missing file must have been deleted on purpose. Otherwise it may have been lost.
func (s *Store) HasDirectorySince(ctx context.Context, id bus.RoomID, at time.Time) (bool, error) {
	_, sequence, err := s.readDirectory(ctx, id)
	if err != nil || sequence == 0 {
		return false, err
	}
	blobStream, err := s.js.Stream(ctx, Stream)
	if err != nil {
		return false, s.wrapStoreError(err, "the blob store cannot be read now")
	}
	return blobStream.CachedInfo().Created.Before(at), nil
}

// BeginRestored starts the upload of a file from a backup. It is like Begin, but keeps the file's original creation time.
// End the upload with FinishRestored or Abort. For more than one file, [Store.Restore] is faster.
func (s *Store) BeginRestored(ctx context.Context, id bus.RoomID, info bus.BlobInfo) (*Upload, error) {
	u, err := s.begin(ctx, id, info)
	if err == nil {
		u.keepCreatedAt = true
	}
	return u, err
}

// FinishRestored commits the upload of a restored file, then reads the file back to verify its digest. It fails if the
// room already has a file with that name.
func (u *Upload) FinishRestored(ctx context.Context) error {
	if _, err := u.Commit(ctx, change.Caller{}, true); err != nil {
		return err
	}
	return u.store.verifyRestored(ctx, u.room, []bus.StoredBlob{u.info})
}

// abortError wraps an error from the callback or from a damaged file, which aborts Save.
type abortError struct{ error }
