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
	"unibus.internal/bus/change"
	"unibus.internal/bus/internal/quorum"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/replica"
	"unibus.internal/bus/stream"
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
	// StreamBytes is the space that Stream reserves on each node before level 8, in bytes. From then on it reserves what the
	// files use, and StreamBytes is the default of the limit.
	StreamBytes = 4 << 30
	// maxMessageSize is the size of the largest message of Stream, in bytes: a directory.
	maxMessageSize = 512 << 10
	// reservedBytes is the space in the file stream that uploads may not use, so that deleting and reading still work when
	// it is full. Deleting a file writes a marker and the room's new directory, of up to 512 KiB. Reading writes a small
	// message to confirm that the replica is current.
	reservedBytes = 16 << 20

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
	View   *lease.View // holds the callers of changes, and gives the name of this instance
	Limits bus.BlobLimits
	Log    *slog.Logger
	Now    func() time.Time // nil: time.Now

	// TotalBytes limits the size of all files together, from level 8 on. If it is 0, only the storage of the nodes does.
	TotalBytes int64
	// ExtraChunks is how many more chunks all transfers together may have in flight, which makes a single one faster. Leave it 0
	// unless the link to the servers is fast: all chunks in flight must cross it within a few seconds.
	ExtraChunks int
}

// Store stores the files of rooms. Writes check permissions by calling Check on their change.Caller. Reads do not check
// permissions; the caller must. A Store is safe for concurrent use.
type Store struct {
	cfg     Config
	js      jetstream.JetStream
	buffers sync.Pool // pool of *[ChunkSize]byte
	shared  slots     // see window

	smallCopies, largeCopies slots // see prefetchFiles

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
		cfg: cfg, js: stream.JetStream(cfg.Conn), shared: make(slots, cfg.ExtraChunks),
		smallCopies: make(slots, smallCopySlots), largeCopies: make(slots, largeCopySlots),
		pendingBytes: map[bus.RoomID]int64{}, purged: map[bus.RoomID]bool{},
	}
	s.buffers.New = func() any { return new([ChunkSize]byte) }
	return s
}

// Bootstrap creates the file stream if it is missing, and verifies its configuration. If the cluster has a newer storage
// level, it upgrades the stream to that level. It returns a bus.Unavailable error if the servers do not respond, and a
// bus.Conflict error if the configuration is wrong.
func (s *Store) Bootstrap(ctx context.Context) error {
	want := s.cfg.View.Level()
	config := streamConfig(want)
	if isResizable(config) {
		config = withReservation(config, reservedBytes)
	}
	is, err := stream.Ensure(ctx, s.js, config, stream.APITimeout)
	if err != nil {
		return err
	}
	has, err := stream.LevelOf(is)
	if err == nil {
		err = stream.Verify(is, streamConfig(has))
	}
	if err == nil {
		_, err = stream.RaiseLevel(ctx, s.js, Stream, want)
	}
	if err == nil && want >= stream.Level8 {
		_ = s.releaseSpace(ctx) // Reconcile tries again
	}
	return err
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
func (s *Store) List(ctx context.Context, id bus.RoomID) (bus.BlobList, error) {
	d, _, err := s.readDirectory(ctx, id)
	if err != nil {
		return bus.BlobList{}, err
	}
	out := bus.BlobList{Room: id, Blobs: make([]bus.BlobInfo, len(d.Blobs)), MaxBytes: s.cfg.Limits.Bytes, MaxCount: s.cfg.Limits.Count}
	for i, blob := range d.Blobs {
		out.Blobs[i] = blob.BlobInfo
		out.Bytes += blob.Size
	}
	return out, nil
}

// Usage returns how many bytes all files together use on each node, and how many they may use.
func (s *Store) Usage(ctx context.Context) (used, may int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, stream.APITimeout)
	defer cancel()
	blobStream, err := s.js.Stream(ctx, Stream)
	if err != nil {
		return 0, 0, err
	}
	i := blobStream.CachedInfo()
	return int64(i.State.Bytes), cmp.Or(s.sizeLimit(i.Config), StreamBytes) - reservedBytes, nil
}

// Size returns the total size of the files of some rooms, in bytes.
func (s *Store) Size(ctx context.Context, rooms []bus.Room) (bytes int64, err error) {
	for some := range slices.Chunk(rooms, subjectsPerRead) {
		subjects := make([]string, len(some))
		for i, r := range some {
			subjects[i] = directorySubject(r.ID)
		}
		msgs, err := s.readCurrent(ctx, subjects...)
		if err != nil {
			return 0, err
		}
		for _, m := range msgs {
			var d bus.BlobDirectory
			if err := json.Unmarshal(m.Data, &d); err != nil {
				return 0, bus.E(bus.Internal, "a room's file list cannot be read: %w", err)
			}
			for _, f := range d.Blobs {
				bytes += f.Size
			}
		}
	}
	return bytes, nil
}

// Find returns the room's file with the given name. It returns a bus.NotFound error only if the file definitely does not
// exist. The error's hint suggests a file with a similar name, if there is one.
func (s *Store) Find(ctx context.Context, id bus.RoomID, name bus.BlobName) (bus.StoredBlob, error) {
	d, _, err := s.readDirectory(ctx, id)
	if err != nil {
		return bus.StoredBlob{}, err
	}
	i, ok := findBlob(d, name)
	if ok {
		return d.Blobs[i], nil
	}
	none := bus.E(bus.NotFound, "room %s has no file %s", id, name).WithHint("unibusctl room files %s", id)
	if i := slices.IndexFunc(d.Blobs, func(blob bus.StoredBlob) bool { return normalizeName(blob.Name) == normalizeName(name) }); i >= 0 {
		none = none.WithHint("unibusctl room get %s %s", id, string(d.Blobs[i].Name))
	}
	return bus.StoredBlob{}, none
}

// normalizeName normalizes a file name, so that names which differ only in case or in the kind of space are equal. macOS, for
// example, puts a narrow space into the names of screenshots.
func normalizeName(n bus.BlobName) string {
	return strings.ToLower(strings.Join(strings.Fields(string(n)), " "))
}

func findBlob(d bus.BlobDirectory, name bus.BlobName) (int, bool) {
	if only, err := bus.ParseBlobName(string(name)); err == nil {
		name = only
	}
	return slices.BinarySearchFunc(d.Blobs, name, func(blob bus.StoredBlob, n bus.BlobName) int {
		return strings.Compare(string(blob.Name), string(n))
	})
}

// readDirectory returns a room's current file directory and its stream sequence. The sequence is 0 if the room has no
// directory yet.
func (s *Store) readDirectory(ctx context.Context, id bus.RoomID) (bus.BlobDirectory, uint64, error) {
	d := bus.BlobDirectory{V: bus.BlobDirectoryVersion, Room: id}
	msgs, err := s.readCurrent(ctx, directorySubject(id))
	if err == nil && len(msgs) == 0 {
		var m *stream.Message
		if m, err = replica.Last(ctx, s.cfg.Conn, Stream, directorySubject(id)); m != nil {
			msgs = []stream.Message{*m}
		}
	}
	if err != nil || len(msgs) == 0 {
		return d, 0, err
	}
	if err := json.Unmarshal(msgs[0].Data, &d); err != nil {
		return d, 0, bus.E(bus.Internal, "the file list of room %s cannot be read: %w", id, err)
	}
	if err := d.Validate(); err != nil || d.Room != id {
		return d, 0, bus.E(bus.Internal, "the file list of room %s is invalid: %v", id, err)
	}
	return d, msgs[0].Sequence, nil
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
		proven := false
		rest := msgs[:0]
		for _, m := range msgs {
			if m.Subject == barrier {
				proven = m.Sequence >= ack.Sequence
				continue
			}
			rest = append(rest, m)
		}
		if proven {
			return rest, nil
		}
		if stream.Pause(ctx, 10*time.Millisecond) != nil { // the replica lags
			return nil, bus.E(bus.Unavailable, "file storage cannot be read right now: %w", context.Cause(ctx))
		}
	}
}

// getLastMessages returns the last message of every subject that matches one of filters. A response is limited to
// maxResponseSize, so it may need several requests. A later response may come from another replica and repeat a subject
// with a newer message.
func (s *Store) getLastMessages(ctx context.Context, filters []string) ([]stream.Message, error) {
	last := map[string]stream.Message{}
	for from := uint64(0); ; {
		msgs, more, err := stream.DirectGet(ctx, s.cfg.Conn, Stream,
			map[string]any{"multi_last": filters, "seq": from, "max_bytes": maxResponseSize})
		if err != nil {
			return nil, err
		}
		for _, m := range msgs {
			last[m.Subject] = m
			from = max(from, m.Sequence+1)
		}
		if !more || len(msgs) == 0 {
			return slices.Collect(maps.Values(last)), nil
		}
	}
}

// wrapStoreError converts a JetStream error to a bus.Conflict error if the account or the stream is full, and to a
// bus.Unavailable error otherwise. The error codes come from nats-server's errors.json.
func (s *Store) wrapStoreError(err error, what string) *bus.Error {
	const errAccount, errInsufficient, errStorage = 10002, 10023, 10047
	if growth := new(growthError); errors.As(err, &growth) {
		return growth.growErr
	}
	var api *jetstream.APIError
	isAccountFull := errors.As(err, &api) && (api.ErrorCode == errAccount || api.ErrorCode == errInsufficient || api.ErrorCode == errStorage)
	if stream.IsFull(err) || isAccountFull {
		return bus.E(bus.Conflict, "the nodes have no space for more files: %w", err).
			WithHint("unibusctl room rm ROOM FILE, or archive a durable room; or ask an operator to raise STORAGE_GB in nodes.env")
	}
	return bus.E(bus.Unavailable, "%s: %w", what, err).WithHint("unibusctl cluster status")
}

// Delete removes a file from a room. already is true if the file did not exist.
func (s *Store) Delete(
	ctx context.Context, id bus.RoomID, name bus.BlobName, c change.Caller,
) (gone bus.BlobInfo, already bool, err error) {
	var old bus.StoredBlob
	err = s.updateDirectory(ctx, id, c, func(d bus.BlobDirectory) (bus.BlobDirectory, error) {
		i, there := findBlob(d, name)
		already = !there
		if already {
			return d, errNothingToDo
		}
		old = d.Blobs[i]
		if err := s.writeMarker(ctx, id, old.ID); err != nil {
			return d, err
		}
		d.Blobs = slices.Delete(slices.Clone(d.Blobs), i, i+1)
		return d, nil
	})
	if err != nil || already {
		return bus.BlobInfo{Name: name}, already, err
	}
	s.removeChunks(ctx, id, old.ID)
	return old.BlobInfo, false, nil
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

// updateDirectory applies edit to a room's file directory with a compare-and-set, retrying if another writer got there
// first. From the final permission check until the write completes, it delays the acknowledgement of changes to c's
// access: see lease.View.Hold.
func (s *Store) updateDirectory(
	ctx context.Context, id bus.RoomID, c change.Caller, edit func(bus.BlobDirectory) (bus.BlobDirectory, error),
) error {
	for try := 0; ; try++ {
		err := s.tryUpdateDirectory(ctx, id, c, edit)
		switch {
		case errors.Is(err, errNothingToDo):
			return nil
		case !errors.Is(err, errDirectoryChanged) || try == 64:
			return err
		}
	}
}

func (s *Store) tryUpdateDirectory(
	ctx context.Context, id bus.RoomID, c change.Caller, edit func(bus.BlobDirectory) (bus.BlobDirectory, error),
) error {
	d, sequence, err := s.readDirectory(ctx, id)
	if err != nil {
		return err
	}
	// Check permission before edit, which writes markers and whose error reveals which files exist.
	if err := c.Allowed(s.cfg.View); err != nil {
		return err
	}
	if d, err = edit(d); err != nil {
		return err
	}
	value, err := encodeDirectory(d)
	if err != nil {
		return err
	}
	release := s.cfg.View.Hold(c.Key)
	defer release()
	if err := c.Allowed(s.cfg.View); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, stream.WriteTimeout)
	defer cancel()
	_, err = s.publish(ctx, directorySubject(id), value, jetstream.WithExpectLastSequencePerSubject(sequence))
	var api *jetstream.APIError
	switch {
	case err == nil:
		return nil
	case stream.IsConflict(err):
		return fmt.Errorf("%w: %w", errDirectoryChanged,
			bus.E(bus.Conflict, "somebody else changed the files of room %s at the same moment", id))
	case errors.As(err, &api):
		return s.wrapStoreError(err, "the file cannot be stored now")
	}
	e := bus.E(bus.Unavailable, "%s: the change to the files of room %s may or may not be stored", quorum.Fault(err), id).
		WithHint("unibusctl room files %s", id)
	e.Err = errors.Join(errUnconfirmed, err)
	return e
}

// encodeDirectory encodes a room's file directory as JSON. It returns a bus.Conflict error if long file names make it too
// large for one stream message.
func encodeDirectory(d bus.BlobDirectory) ([]byte, error) {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false) // six bytes instead of one
	if err := e.Encode(d); err != nil {
		return nil, bus.E(bus.Internal, "encode the directory of room %s: %w", d.Room, err)
	}
	if b.Len() > maxMessageSize-1<<10 {
		return nil, bus.E(bus.Conflict, "can't add another file: the names of the %d files in room %s have filled its file list",
			len(d.Blobs), d.Room).WithHint("unibusctl room rm %s FILE", d.Room)
	}
	return bytes.TrimSpace(b.Bytes()), nil
}
