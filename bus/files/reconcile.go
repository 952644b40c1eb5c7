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
func (s *Store) PurgeRoom(ctx context.Context, id bus.RoomID) error {
	for _, filter := range []string{
		directorySubject(id), subjectPrefix + "C." + string(id) + ".>",
		subjectPrefix + "U." + string(id) + ".>",
	} {
		if err := s.purge(ctx, filter); err != nil {
			return bus.E(bus.Unavailable, "some files of room %s are not removed: %w", id, err).WithHint("repeat the command")
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.purged[id] = true
	return nil
}

// purgeRooms finishes interrupted purges of archived rooms.
func (s *Store) purgeRooms(ctx context.Context) error {
	for _, r := range s.cfg.View.State().Rooms() {
		room, _, _ := s.cfg.View.State().Room(r.ID) // a restore may have begun since
		s.mu.Lock()
		done := s.purged[r.ID]
		if !room.MustPurge() {
			delete(s.purged, r.ID)
		}
		s.mu.Unlock()
		if done || !room.MustPurge() {
			continue
		}
		if err := s.PurgeRoom(ctx, r.ID); err != nil {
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
func (s *Store) Reconcile(ctx context.Context) (removed int, err error) {
	if err := s.purgeRooms(ctx); err != nil {
		return 0, err
	}
	markers, err := s.listMarkers(ctx)
	if err != nil {
		return 0, err
	}
	for _, m := range markers {
		if s.cfg.Now().Sub(m.At) < staleMarkerAge {
			continue
		}
		room, blob, _ := strings.Cut(strings.TrimPrefix(m.Subject, subjectPrefix+"U."), ".")
		id, err := bus.ParseRoomID(room)
		if err != nil || blob == "" {
			s.cfg.Log.Warn("an upload marker names no valid room", "subject", m.Subject)
			continue
		}
		listed := false
		err = s.updateDirectory(ctx, id, change.Caller{}, func(d bus.BlobDirectory) (bus.BlobDirectory, error) {
			listed = slices.ContainsFunc(d.Blobs, func(file bus.StoredBlob) bool { return file.ID == blob })
			if listed {
				return d, errNothingToDo
			}
			return d, nil
		})
		if err != nil {
			return removed, err
		}
		if listed {
			err = s.purge(ctx, m.Subject)
		} else {
			err = errors.Join(s.purge(ctx, chunksFilter(id, blob)), s.purge(ctx, m.Subject))
			removed++
		}
		if err != nil {
			return removed, bus.E(bus.Unavailable, "chunks of room %s not removed: %w", id, err)
		}
	}
	if len(markers) > removed { // an upload may need what it has reserved
		return removed, nil
	}
	return removed, s.releaseSpace(ctx)
}

// listMarkers returns the marker messages of all rooms. A marker flags a file that is being uploaded or deleted. Markers
// written during the call may be missed.
func (s *Store) listMarkers(ctx context.Context) (out []stream.Message, err error) {
	subjects, err := stream.Subjects(ctx, s.cfg.Conn, Stream, subjectPrefix+"U.*.*")
	if err != nil {
		return nil, s.wrapStoreError(err, "the blob store cannot be read now")
	}
	for some := range slices.Chunk(subjects, subjectsPerRead) {
		msgs, err := s.readCurrent(ctx, some...)
		if err != nil {
			return nil, err
		}
		out = append(out, msgs...)
	}
	return out, nil
}

// removeChunks deletes a file's chunks, and then the marker message that flags them for cleanup. It only logs a failure,
// because Reconcile finishes the job later.
func (s *Store) removeChunks(ctx context.Context, id bus.RoomID, blob string) {
	err := s.purge(ctx, chunksFilter(id, blob))
	if err == nil {
		err = s.purge(ctx, markerSubject(id, blob))
	}
	if err != nil {
		s.cfg.Log.Warn("chunks not removed; the reconciler will", "room", id, "blob", blob, "err", err)
	}
}

func (s *Store) purge(ctx context.Context, filter string) error {
	ctx, cancel := context.WithTimeout(ctx, purgeTimeout)
	defer cancel()
	js, err := s.cfg.Conn.JetStream()
	if err != nil {
		return err
	}
	err = js.PurgeStream(Stream, &nats.StreamPurgeRequest{Subject: filter}, nats.Context(ctx))
	if errors.Is(err, nats.ErrStreamNotFound) { // nobody has ever stored a file
		return nil
	}
	return err
}
