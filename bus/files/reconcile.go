package files

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/change"
	"unibus.internal/bus/stream"
)

// purgeTimeout is the timeout for purging a file's chunks. It allows for large files: purging 1 GiB took 4.5 s. After a
// timeout, Reconcile removes the remaining chunks.
const purgeTimeout = 10 * time.Second

// PurgeRoom removes all files of a room. Before the call, the caller makes sure that
// nobody can store files there any more.
func (b *Store) PurgeRoom(ctx context.Context, id bus.RoomID) error {
	for _, filter := range []string{
		directorySubject(id), subjectPrefix + "C." + string(id) + ".>",
		subjectPrefix + "U." + string(id) + ".>",
	} {
		if err := b.purge(ctx, filter); err != nil {
			return bus.E(bus.Unavailable, "some files of room %s are not removed: %w", id, err).WithHint("repeat the command")
		}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.purged[id] = true
	return nil
}

// purgeRooms finishes interrupted purges of archived rooms.
func (b *Store) purgeRooms(ctx context.Context) error {
	for _, r := range b.cfg.View.State().Rooms() {
		room, _, _ := b.cfg.View.State().Room(r.ID) // a restore may have begun since
		b.mu.Lock()
		done := b.purged[r.ID]
		if !room.MustPurge() {
			delete(b.purged, r.ID)
		}
		b.mu.Unlock()
		if done || !room.MustPurge() {
			continue
		}
		if err := b.PurgeRoom(ctx, r.ID); err != nil {
			return err
		}
	}
	return nil
}

// Reconcile removes the orphaned chunks of interrupted uploads, deletions and purges. It returns the number of files whose
// chunks it removed. It also gives back the space that no file needs. Several nodes may run it at once.
//
// Before removing an upload's chunks, it rewrites the room's directory, in case the uploader is only paused. The
// uploader's commit then fails its compare-and-set, retries, and finds that its upload marker is too old.
func (b *Store) Reconcile(ctx context.Context) (removed int, err error) {
	if err := b.purgeRooms(ctx); err != nil {
		return 0, err
	}
	markers, err := b.listMarkers(ctx)
	if err != nil {
		return 0, err
	}
	for _, m := range markers {
		if b.cfg.Now().Sub(m.At) < staleMarkerAge {
			continue
		}
		room, blob, _ := strings.Cut(strings.TrimPrefix(m.Subject, subjectPrefix+"U."), ".")
		id, err := bus.ParseRoomID(room)
		if err != nil || blob == "" {
			b.cfg.Log.Warn("an upload marker names no valid room", "subject", m.Subject)
			continue
		}
		listed := false
		err = b.updateDirectory(ctx, id, change.Caller{}, func(d bus.BlobDirectory) (bus.BlobDirectory, error) {
			listed = slices.ContainsFunc(d.Blobs, func(s bus.StoredBlob) bool { return s.ID == blob })
			if listed {
				return d, errNothingToDo
			}
			return d, nil
		})
		if err != nil {
			return removed, err
		}
		if listed {
			err = b.purge(ctx, m.Subject)
		} else {
			err = errors.Join(b.purge(ctx, chunksFilter(id, blob)), b.purge(ctx, m.Subject))
			removed++
		}
		if err != nil {
			return removed, bus.E(bus.Unavailable, "chunks of room %s not removed: %w", id, err)
		}
	}
	if len(markers) > removed { // an upload may need what it has reserved
		return removed, nil
	}
	return removed, b.releaseSpace(ctx)
}

// listMarkers returns the marker messages of all rooms. A marker flags a file that is being uploaded or deleted. Markers
// written during the call may be missed.
func (b *Store) listMarkers(ctx context.Context) (out []stream.Message, err error) {
	subjects, err := stream.Subjects(ctx, b.cfg.Conn, Stream, subjectPrefix+"U.*.*")
	if err != nil {
		return nil, b.wrapStoreError(err, "the blob store cannot be read now")
	}
	for some := range slices.Chunk(subjects, subjectsPerRead) {
		msgs, err := b.readCurrent(ctx, some...)
		if err != nil {
			return nil, err
		}
		out = append(out, msgs...)
	}
	return out, nil
}

// removeChunks deletes a file's chunks, and then the marker message that flags them for cleanup. It only logs a failure,
// because Reconcile finishes the job later.
func (b *Store) removeChunks(ctx context.Context, id bus.RoomID, blob string) {
	err := b.purge(ctx, chunksFilter(id, blob))
	if err == nil {
		err = b.purge(ctx, markerSubject(id, blob))
	}
	if err != nil {
		b.cfg.Log.Warn("chunks not removed; the reconciler will", "room", id, "blob", blob, "err", err)
	}
}

func (b *Store) purge(ctx context.Context, filter string) error {
	ctx, cancel := context.WithTimeout(ctx, purgeTimeout)
	defer cancel()
	js, err := b.cfg.Conn.JetStream()
	if err != nil {
		return err
	}
	err = js.PurgeStream(Stream, &nats.StreamPurgeRequest{Subject: filter}, nats.Context(ctx))
	if errors.Is(err, nats.ErrStreamNotFound) { // nobody has ever stored a file
		return nil
	}
	return err
}
