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
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// A copy of a room's files is a sequence of records:
//
//	<id>.00000000, <id>.00000001, ...   the chunks of one file
//	<id>.file                           its description, a record.StoredBlob
//
// Chunks without a description are not a file: somebody removed it during the copy.

// EndRecordSuffix is the key suffix of the record that ends a file in a backup copy. The full key is <id>.file.
const EndRecordSuffix = "file"

// Save backs up a room's files. It turns each file into records and passes them to writeRecord: first the chunks, then
// an end record that describes the file. For example, a file with ID "f" and two chunks becomes:
//   - key "f.00000000", revision 1: the first chunk
//   - key "f.00000001", revision 2: the second chunk
//   - key "f." + EndRecordSuffix, revision 3: the file's name, size and digest as JSON
//
// A file gets its end record only if it was read completely and its digest matches. A file that is removed or replaced
// during the backup gets none, and is skipped. Any other error stops the backup.
//
// Save returns the files that it copied completely. Memory use does not depend on file size.
func (s *Store) Save(ctx context.Context, roomID bus.RoomID, writeRecord func(stream.Record) error) ([]record.StoredBlob, error) {
	dir, _, err := s.readDirectory(ctx, roomID)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	contents := s.prefetchFiles(ctx, roomID, dir.Blobs)
	checker := CopyChecker{Room: roomID} // validates the records, and collects the complete files in checker.Files
	for _, blob := range dir.Blobs {
		err := saveFile(contents, blob, &checker, writeRecord)
		abort, isAborted := errors.AsType[*abortError](err)
		switch {
		case isAborted: // a record was invalid, or couldn't be written
			return checker.Files, abort.error
		case bus.CodeOf(err) == bus.NotFound: // the file was removed or replaced during the copy, so skip it
		case err != nil: // reading the file failed
			return checker.Files, fmt.Errorf("file %s of room %s: %w", blob.Name, roomID, err)
		}
	}
	return checker.Files, nil
}

// saveFile reads the file blob from contents, and passes its records to checker and then to writeRecord: the chunks,
// numbered from 0, and the end record. The errors of those two are marked as abortError, so that a NotFound from
// writeRecord isn't mistaken for a removed file.
func saveFile(contents prefetchedFiles, blob record.StoredBlob, checker *CopyChecker, writeRecord func(stream.Record) error) error {
	emitted := uint64(0) // the number of records so far
	emit := func(keySuffix string, value []byte) error {
		emitted++
		r := stream.Record{Key: blob.ID + "." + keySuffix, Revision: emitted, At: blob.CreatedAt, Value: value}
		if err := checker.Add(r); err != nil {
			return &abortError{bus.E(bus.Internal, "file %s: %w", blob.Name, err).
				WithHint("unibusctl room rm %s %s, or leave files out: --without-files", checker.Room, blob.Name)}
		}
		if err := writeRecord(r); err != nil {
			return &abortError{err}
		}
		return nil
	}

	emitChunk := func(chunk []byte) error { return emit(fmt.Sprintf("%08d", emitted), chunk) }
	if err := contents.read(blob, emitChunk); err != nil {
		return err
	}
	description, err := json.Marshal(blob)
	if err != nil {
		return err
	}
	return emit(EndRecordSuffix, description)
}

// CopyChecker validates the records that Store.Save produced for one room, and collects the complete files in Files.
type CopyChecker struct {
	Room  bus.RoomID
	Files []record.StoredBlob

	id        string // ID of the current file
	nextChunk uint64
	size      int64
	digest    hash.Hash
	names     map[bus.BlobName]bool
}

// Add validates the next record in the backup of a room's files. Each file consists of its chunks in order, followed by
// an end record that describes it. Add appends each complete file to c.Files, and returns a bus.Invalid error if the
// backup is corrupt.
func (c *CopyChecker) Add(r stream.Record) error {
	corruptError := func(why string) error {
		return bus.E(bus.Invalid, "the copy of the files of room %s is damaged at %.60q: %s", c.Room, r.Key, why)
	}

	// A key is "<file ID>.<chunk number>" or the file's end record. A new ID starts a new file.
	fileID, keySuffix, _ := strings.Cut(r.Key, ".")
	if fileID != c.id || c.digest == nil {
		c.id = fileID
		c.nextChunk = 0
		c.size = 0
		c.digest = sha256.New()
	}

	if keySuffix != EndRecordSuffix {
		if keySuffix != fmt.Sprintf("%08d", c.nextChunk) {
			return corruptError("a chunk is missing")
		}

		// Only the last chunk of a file may be shorter than ChunkSize.
		if len(r.Value) == 0 || len(r.Value) > ChunkSize || c.size != int64(c.nextChunk)*ChunkSize {
			return corruptError("a chunk has the wrong size")
		}
		c.nextChunk++
		c.size += int64(len(r.Value))
		c.digest.Write(r.Value)
		return nil
	}

	// The end record describes the file. Validate it as a directory with one entry, and compare it with the chunks.
	var blob record.StoredBlob
	if err := json.Unmarshal(r.Value, &blob); err != nil {
		return corruptError("the description of the file is unreadable")
	}
	dir := record.BlobDirectory{V: record.BlobDirectoryVersion, Room: c.Room, Blobs: []record.StoredBlob{blob}}
	switch err := dir.Validate(); {
	case err != nil:
		return corruptError(err.Error())
	case blob.ID != fileID || c.names[blob.Name]:
		return corruptError("the description belongs to another file, or its name is a duplicate")
	case blob.Size != c.size || blob.SHA256 != hex.EncodeToString(c.digest.Sum(nil)):
		return corruptError("the file does not match its size or digest")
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
func (s *Store) StoredBlobs(ctx context.Context, id bus.RoomID) ([]record.StoredBlob, error) {
	d, _, err := s.readDirectory(ctx, id)
	return d.Blobs, err
}

// HasDirectorySince reports whether the blob store was created before the given time, such as that of a backup, and has
// a directory (list of files) for the room. If so, a file that existed at that time and is missing now must have been
// deleted on purpose. Otherwise it may have been lost.
func (s *Store) HasDirectorySince(ctx context.Context, roomID bus.RoomID, at time.Time) (bool, error) {
	_, sequence, err := s.readDirectory(ctx, roomID)
	if err != nil || sequence == 0 { // sequence 0 means that there is no directory
		return false, err
	}

	blobStream, err := s.js.Stream(ctx, Stream)
	if err != nil {
		return false, s.wrapStoreError(err, "the blob store cannot be read now")
	}
	return blobStream.CachedInfo().Created.Before(at), nil
}

// abortError wraps an error from the callback or from a corrupt file, which aborts Save.
type abortError struct{ error }
