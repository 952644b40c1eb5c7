package files

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/control/quorum"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
)

// Stream is the name of the JetStream stream in account BUS that stores the files of all rooms. Its subjects are
//
//	$O.UNIBUS_blobs.D.<room>              the directory of the room's files
//	$O.UNIBUS_blobs.C.<room>.<id>.<n>     chunk n of the file with that id
//	$O.UNIBUS_blobs.U.<room>.<id>         a marker: unless a directory names the id,
//	                                      its chunks are garbage
//	$O.UNIBUS_blobs.B.<instance>          the barrier of one service
//
// Each subject keeps one message. The only part of a subject that a user chooses is
// the room, a parsed id. The names of files appear only inside directories.
const (
	Stream        = "OBJ_UNIBUS_blobs"
	subjectPrefix = "$O.UNIBUS_blobs."
)

const (
	// ChunkSize is the size of a chunk in bytes. A chunk is one message. Only the
	// last one of a file may be shorter. The size is part of the format.
	ChunkSize = 128 << 10
	// StreamBytes is the default size limit of all files together, in bytes. A stream from before storage format level 8
	// reserves this much on each node, until Bootstrap shrinks it.
	StreamBytes = 4 << 30
	// maxMessageSize is the size of the largest message of Stream, in bytes: a directory.
	maxMessageSize = 512 << 10
	// headroomBytes is the space in the file stream that uploads may not use, so that deleting and reading still work when
	// it is full. Deleting a file writes a marker and the room's new directory, of up to 512 KiB. Reading writes a small
	// message to confirm that the replica is current.
	headroomBytes = 16 << 20

	// chunkTotalTimeout bounds all attempts to read or write one chunk. It is long enough for two leader elections of 5 to
	// 8 s.
	chunkTotalTimeout = 20 * time.Second
	chunkTimeout      = 4 * time.Second
	retryInterval     = 250 * time.Millisecond

	// subjectsPerRead is the number of subjects that one call of readCurrent reads. The servers reject a request that matches
	// more than 1,024. Even large directories of that many rooms arrive within chunkTimeout.
	subjectsPerRead = 100
	// maxResponseSize limits one direct get response, in bytes. The servers cap it at 64 MiB anyway, and close a connection
	// that cannot receive that much at once.
	maxResponseSize = 8 << 20
)

// streamConfig returns the settings of Stream. Direct reads let any replica deliver chunks, even without a leader. This is
// safe because chunks never change; directories are read only after a test write has confirmed that the replica is
// current. Purges remove the chunks of deleted files.
func streamConfig(level stream.Level) jetstream.StreamConfig {
	return jetstream.StreamConfig{
		Name: Stream, Subjects: []string{subjectPrefix + ">"},
		Retention: jetstream.LimitsPolicy, Discard: jetstream.DiscardNew, Storage: jetstream.FileStorage,
		Replicas: stream.Replicas, MaxMsgsPerSubject: 1, MaxBytes: StreamBytes, MaxMsgSize: maxMessageSize,
		MaxMsgs: -1, MaxConsumers: -1, Duplicates: 2 * time.Minute, AllowDirect: true, DenyDelete: true,
		Metadata: level.Metadata(),
	}
}

// Config configures a Store.
type Config struct {
	Conn   *nats.Conn  // connection to account BUS
	View   *lease.View // provides permission checks, the storage format level and this instance's name
	Limits bus.BlobLimits
	Log    *slog.Logger
	Now    func() time.Time // nil: time.Now

	// TotalBytes limits the size of all files together. If it is 0, only the storage of the nodes does.
	TotalBytes int64
	// ExtraChunks is how many more chunks all transfers together may have in flight, which makes a single one faster. Leave it 0
	// unless the link to the servers is fast: all chunks in flight must cross it within a few seconds.
	ExtraChunks int
}

// Store stores the files of rooms. Writes check permissions by calling Check on their change.Caller. Reads do not check
// permissions; the caller must. A Store is safe for concurrent use.
type Store struct {
	cfg         Config
	js          jetstream.JetStream
	buffers     sync.Pool // pool of *[ChunkSize]byte
	sharedSlots slots     // extra slots that all transfers may borrow; see window

	smallChunkSlots, largeChunkSlots slots // see prefetchFiles

	growMu sync.Mutex // held while the full stream is enlarged

	mu           sync.Mutex
	pendingBytes map[bus.RoomID]int64 // bytes of current uploads through this process
	purged       map[bus.RoomID]bool  // archived rooms without any files left
}

// Open prepares a Store without contacting the servers. See Bootstrap.
func Open(cfg Config) *Store {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	s := &Store{
		cfg: cfg, js: stream.JetStream(cfg.Conn), sharedSlots: make(slots, cfg.ExtraChunks),
		smallChunkSlots: make(slots, smallCopySlots), largeChunkSlots: make(slots, largeCopySlots),
		pendingBytes: map[bus.RoomID]int64{}, purged: map[bus.RoomID]bool{},
	}
	s.buffers.New = func() any { return new([ChunkSize]byte) }
	return s
}

// Bootstrap prepares the stream that stores the rooms' files. It creates the stream if it is missing, verifies its
// configuration, and upgrades it to the cluster's storage format version (level). It returns a bus.Unavailable error if
// the servers do not respond, and a bus.Conflict error if the configuration is wrong.
func (s *Store) Bootstrap(ctx context.Context) error {
	clusterLevel := s.cfg.View.Level()

	// nats-server reserves disk space for a stream's whole size limit, so start small. The limit grows as files are added.
	actual, err := stream.Ensure(ctx, s.js, withSizeLimit(streamConfig(clusterLevel), headroomBytes), stream.APITimeout)
	if err != nil {
		return err
	}

	// An existing stream may still be at an older level. Verify it against the settings of that level, then upgrade it.
	streamLevel, err := stream.LevelOf(actual)
	if err != nil {
		return err
	}
	if err := stream.Verify(actual, streamConfig(streamLevel)); err != nil {
		return err
	}
	if _, err := stream.RaiseLevel(ctx, s.js, Stream, clusterLevel); err != nil {
		return err
	}

	// An upgraded stream may still have the large limit of an older level. Shrink the limit to what the files need. On
	// failure, the periodic cleanup tries again.
	_ = s.releaseSpace(ctx)
	return nil
}

func directorySubject(id bus.RoomID) string { return subjectPrefix + "D." + string(id) }

func chunkSubject(id bus.RoomID, blob string, n int64) string {
	return subjectPrefix + "C." + string(id) + "." + blob + "." + strconv.FormatInt(n, 10)
}

func chunksFilter(id bus.RoomID, blob string) string {
	return subjectPrefix + "C." + string(id) + "." + blob + ".>"
}

func markerSubject(id bus.RoomID, blob string) string {
	return subjectPrefix + "U." + string(id) + "." + blob
}

// List returns the files of a room. The result reflects every change that completed before the call.
func (s *Store) List(ctx context.Context, roomID bus.RoomID) (bus.BlobList, error) {
	dir, _, err := s.readDirectory(ctx, roomID)
	if err != nil {
		return bus.BlobList{}, err
	}

	list := bus.BlobList{Room: roomID, Blobs: make([]bus.BlobInfo, len(dir.Blobs)), MaxBytes: s.cfg.Limits.Bytes, MaxCount: s.cfg.Limits.Count}
	for i, blob := range dir.Blobs {
		list.Blobs[i] = blob.BlobInfo
		list.Bytes += blob.Size
	}
	return list, nil
}

// Usage returns how many bytes all files together use on each node, and how many they may use. The limit excludes the
// headroom that is kept free for deletions and reads.
func (s *Store) Usage(ctx context.Context) (used, limit int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, stream.APITimeout)
	defer cancel()
	blobStream, err := s.js.Stream(ctx, Stream)
	if err != nil {
		return 0, 0, err
	}

	info := blobStream.CachedInfo()
	return int64(info.State.Bytes), cmp.Or(s.sizeLimit(info.Config), StreamBytes) - headroomBytes, nil // sizeLimit is 0 if only the nodes' storage limits the stream
}

// Size returns the total size of the given rooms' files, in bytes.
func (s *Store) Size(ctx context.Context, rooms []bus.Room) (bytes int64, err error) {
	for batch := range slices.Chunk(rooms, subjectsPerRead) {
		subjects := make([]string, len(batch))
		for i, r := range batch {
			subjects[i] = directorySubject(r.ID)
		}
		msgs, err := s.readCurrent(ctx, subjects...)
		if err != nil {
			return 0, err
		}

		for _, m := range msgs {
			var dir record.BlobDirectory
			if err := json.Unmarshal(m.Data, &dir); err != nil {
				return 0, bus.E(bus.Internal, "a room's file list cannot be read: %w", err)
			}
			for _, f := range dir.Blobs {
				bytes += f.Size
			}
		}
	}
	return bytes, nil
}

// Find returns the room's file with the given name. It returns a bus.NotFound error only if the file definitely does not
// exist. The error's hint suggests a file with a similar name, if there is one.
func (s *Store) Find(ctx context.Context, roomID bus.RoomID, name bus.BlobName) (record.StoredBlob, error) {
	dir, _, err := s.readDirectory(ctx, roomID)
	if err != nil {
		return record.StoredBlob{}, err
	}
	i, ok := findBlob(dir, name)
	if ok {
		return dir.Blobs[i], nil
	}

	notFound := bus.E(bus.NotFound, "room %s has no file %s", roomID, name).WithHint("unibusctl room files %s", roomID)
	if i := slices.IndexFunc(dir.Blobs, func(blob record.StoredBlob) bool { return normalizeName(blob.Name) == normalizeName(name) }); i >= 0 {
		notFound = notFound.WithHint("unibusctl room get %s %s", roomID, string(dir.Blobs[i].Name))
	}
	return record.StoredBlob{}, notFound
}

// normalizeName normalizes a file name, so that names which differ only in case or in the kind of space are equal. macOS, for
// example, puts a narrow space into the names of screenshots.
func normalizeName(n bus.BlobName) string {
	return strings.ToLower(strings.Join(strings.Fields(string(n)), " "))
}

// findBlob returns the index of the named file in d, and whether it exists. If it doesn't, the index is where it would
// be inserted.
func findBlob(d record.BlobDirectory, name bus.BlobName) (int, bool) {
	if canonical, err := bus.ParseBlobName(string(name)); err == nil { // a name that isn't valid is looked up as it is
		name = canonical
	}
	return slices.BinarySearchFunc(d.Blobs, name, func(blob record.StoredBlob, n bus.BlobName) int {
		return strings.Compare(string(blob.Name), string(n))
	})
}

// readDirectory returns a room's current file directory and its stream sequence. The sequence is 0 if the room has no
// directory yet.
func (s *Store) readDirectory(ctx context.Context, roomID bus.RoomID) (record.BlobDirectory, uint64, error) {
	dir := record.BlobDirectory{V: record.BlobDirectoryVersion, Room: roomID}
	m, err := s.findDirectoryMessage(ctx, roomID)
	if err != nil || m == nil {
		return dir, 0, err
	}

	if err := json.Unmarshal(m.Data, &dir); err != nil {
		return dir, 0, bus.E(bus.Internal, "the file list of room %s cannot be read: %w", roomID, err)
	}
	if err := dir.Validate(); err != nil || dir.Room != roomID {
		return dir, 0, bus.E(bus.Internal, "the file list of room %s is invalid: %v", roomID, err)
	}
	return dir, m.Sequence, nil
}

// findDirectoryMessage returns the message with a room's current file directory, or nil if there is none.
func (s *Store) findDirectoryMessage(ctx context.Context, roomID bus.RoomID) (*stream.Message, error) {
	msgs, err := s.readCurrent(ctx, directorySubject(roomID))
	if err != nil {
		return nil, err
	}
	if len(msgs) > 0 {
		return &msgs[0], nil
	}

	// The replica that responded may have lost the directory, so ask the others before treating the room as empty.
	return replica.Last(ctx, s.cfg.Conn, Stream, directorySubject(roomID))
}

// readCurrent returns the up-to-date last message of every subject that matches one of filters. It first writes a barrier
// message, and accepts only a response that contains that message or a newer one. This rules out a lagging replica and a
// leader without a quorum.
func (s *Store) readCurrent(ctx context.Context, filters ...string) ([]stream.Message, error) {
	ctx, cancel := context.WithTimeout(ctx, chunkTimeout)
	defer cancel()

	barrier := subjectPrefix + "B." + s.cfg.View.Instance()
	ack, err := s.publish(ctx, barrier, nil)
	if err != nil {
		return nil, s.wrapStoreError(err, "the blob store cannot be read now")
	}

	for {
		msgs, err := s.getLastMessages(ctx, append([]string{barrier}, filters...))
		if err != nil {
			return nil, bus.E(bus.Unavailable, "file storage cannot be read right now: %w", err)
		}

		isCurrent := false
		results := msgs[:0]
		for _, m := range msgs {
			if m.Subject == barrier {
				isCurrent = m.Sequence >= ack.Sequence
				continue
			}
			results = append(results, m)
		}

		if isCurrent {
			return results, nil
		}
		if tick.Pause(ctx, 10*time.Millisecond) != nil { // the replica lags, so retry
			return nil, bus.E(bus.Unavailable, "file storage cannot be read right now: %w", context.Cause(ctx))
		}
	}
}

// getLastMessages returns the last message of every subject that matches one of filters. A response is limited to
// maxResponseSize, so it may need several requests. A later response may come from another replica and repeat a subject
// with a newer message.
func (s *Store) getLastMessages(ctx context.Context, filters []string) ([]stream.Message, error) {
	last := map[string]stream.Message{}

	// Each request continues after the highest sequence number seen so far.
	for nextSeq := uint64(0); ; {
		msgs, more, err := stream.DirectGet(ctx, s.cfg.Conn, Stream,
			map[string]any{"multi_last": filters, "seq": nextSeq, "max_bytes": maxResponseSize})
		if err != nil {
			return nil, err
		}

		for _, m := range msgs {
			last[m.Subject] = m
			nextSeq = max(nextSeq, m.Sequence+1)
		}
		if !more || len(msgs) == 0 {
			return slices.Collect(maps.Values(last)), nil
		}
	}
}

// isRejected reports whether a publish that failed with err is certain not to be stored, because the server rejected the
// message, or it was too large to send.
func isRejected(err error) bool {
	return errors.As(err, new(*jetstream.APIError)) || errors.Is(err, nats.ErrMaxPayload)
}

// wrapStoreError converts a JetStream error to a bus.Conflict error if the account or the stream is full, to a
// bus.Invalid error if the message is too large, and to a bus.Unavailable error otherwise. The error codes come from
// nats-server's errors.json.
func (s *Store) wrapStoreError(err error, message string) *bus.Error {
	const codeAccountLimit, codeNoResources, codeNoStorage = 10002, 10023, 10047
	if growth := new(growthError); errors.As(err, &growth) { // the stream is full and couldn't be enlarged, so report why
		return growth.growErr
	}
	if errors.Is(err, nats.ErrMaxPayload) {
		return bus.E(bus.Invalid, "files cannot be stored, because the servers' max_payload is only %d bytes: %w", s.cfg.Conn.MaxPayload(), err).
			WithHint("ask an operator to raise max_payload in nats.conf or local.conf to at least %dKB", maxMessageSize>>10)
	}

	var apiErr *jetstream.APIError
	isAccountFull := errors.As(err, &apiErr) && (apiErr.ErrorCode == codeAccountLimit || apiErr.ErrorCode == codeNoResources || apiErr.ErrorCode == codeNoStorage)
	if stream.IsFull(err) || isAccountFull {
		return bus.E(bus.Conflict, "the nodes have no space for more files: %w", err).
			WithHint("unibusctl room rm ROOM FILE, or archive a durable room; or ask an operator to raise STORAGE_GB in nodes.env")
	}
	return bus.E(bus.Unavailable, "%s: %w", message, err).WithHint("unibusctl cluster status")
}

// Delete removes a file from a room, if c has permission, and returns the file's description. alreadyGone is true if
// the file did not exist.
func (s *Store) Delete(
	ctx context.Context, roomID bus.RoomID, name bus.BlobName, c change.Caller,
) (deleted bus.BlobInfo, alreadyGone bool, err error) {
	var file record.StoredBlob
	err = s.updateDirectory(ctx, roomID, c, func(d record.BlobDirectory) (record.BlobDirectory, error) {
		i, exists := findBlob(d, name)
		alreadyGone = !exists
		if alreadyGone {
			return d, errNothingToDo
		}
		file = d.Blobs[i]

		// Mark the file's chunks as garbage first, so that Reconcile removes them if this call is interrupted.
		if err := s.writeMarker(ctx, roomID, file.ID); err != nil {
			return d, err
		}
		d.Blobs = slices.Delete(slices.Clone(d.Blobs), i, i+1)
		return d, nil
	})
	if err != nil || alreadyGone {
		return bus.BlobInfo{Name: name}, alreadyGone, err
	}

	s.removeChunks(ctx, roomID, file.ID)
	return file.BlobInfo, false, nil
}

var (
	// errUnconfirmed marks a write that may have been stored although no answer came.
	errUnconfirmed = errors.New("the write was not confirmed")
	// errDirectoryChanged marks a lost compare-and-set: the change must start again from the
	// newest directory.
	errDirectoryChanged = errors.New("the directory has changed")
	// errNothingToDo is returned by an edit function to make updateDirectory succeed without writing.
	errNothingToDo = errors.New("nothing to do")
)

// updateDirectory applies edit to a room's file directory with a compare-and-set. If another writer got there first, it
// retries up to 64 times. The write requires c's permission, and a revocation of that permission waits until the write
// completes.
func (s *Store) updateDirectory(
	ctx context.Context, roomID bus.RoomID, c change.Caller, edit func(record.BlobDirectory) (record.BlobDirectory, error),
) error {
	for attempt := 0; ; attempt++ {
		err := s.tryUpdateDirectory(ctx, roomID, c, edit)
		switch {
		case errors.Is(err, errNothingToDo):
			return nil
		case !errors.Is(err, errDirectoryChanged) || attempt == 64:
			return err
		}
	}
}

// tryUpdateDirectory makes one attempt to read a room's file directory, apply edit and write it back. The error wraps
// errDirectoryChanged if another writer got there first, and errUnconfirmed if the outcome is unknown.
func (s *Store) tryUpdateDirectory(
	ctx context.Context, roomID bus.RoomID, c change.Caller, edit func(record.BlobDirectory) (record.BlobDirectory, error),
) error {
	dir, sequence, err := s.readDirectory(ctx, roomID)
	if err != nil {
		return err
	}

	// Check permission before calling edit, because edit may write garbage markers, and its error reveals which files
	// exist.
	if err := c.Allowed(s.cfg.View); err != nil {
		return err
	}
	if dir, err = edit(dir); err != nil {
		return err
	}
	value, err := encodeDirectory(dir)
	if err != nil {
		return err
	}

	// Check permission again under a hold, which makes a concurrent revocation wait until this write has completed.
	release := s.cfg.View.Hold(c.Key)
	defer release()
	if err := c.Allowed(s.cfg.View); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, stream.WriteTimeout)
	defer cancel()
	_, err = s.publish(ctx, directorySubject(roomID), value, jetstream.WithExpectLastSequencePerSubject(sequence))
	switch {
	case err == nil:
		return nil
	case stream.IsConflict(err):
		return fmt.Errorf("%w: %w", errDirectoryChanged,
			bus.E(bus.Conflict, "somebody else changed the files of room %s at the same moment", roomID))
	case isRejected(err):
		return s.wrapStoreError(err, "the file cannot be stored now")
	}

	// The server didn't respond, so the write may have succeeded.
	unconfirmedErr := bus.E(bus.Unavailable, "%s: the change to the files of room %s may or may not be stored", quorum.Fault(err), roomID).
		WithHint("unibusctl room files %s", roomID)
	unconfirmedErr.Err = errors.Join(errUnconfirmed, err)
	return unconfirmedErr
}

// encodeDirectory encodes a room's file directory as JSON. It returns a bus.Conflict error if long file names make it too
// large for one stream message.
func encodeDirectory(d record.BlobDirectory) ([]byte, error) {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false) // escaping would turn one byte into six
	if err := e.Encode(d); err != nil {
		return nil, bus.E(bus.Internal, "encode the directory of room %s: %w", d.Room, err)
	}

	// Stay 1 KiB below the stream's message size limit.
	if b.Len() > maxMessageSize-1<<10 {
		return nil, bus.E(bus.Conflict, "can't add another file: the names of the %d files in room %s have filled its file list",
			len(d.Blobs), d.Room).WithHint("unibusctl room rm %s FILE", d.Room)
	}
	return bytes.TrimSpace(b.Bytes()), nil
}
