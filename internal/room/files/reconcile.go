package files

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// purgeTimeout is the timeout for purging a file's chunks. It allows for large files: purging 1 GiB took 4.5 s. After a
// timeout, Reconcile removes the remaining chunks.
const purgeTimeout = 10 * time.Second

// PurgeRoom removes all files of a room. The caller must first make sure that nobody can store files there any more.
func (s *Store) PurgeRoom(ctx context.Context, roomID bus.RoomID) error {
	// Purge the room's directory, its chunks ("C.") and its upload markers ("U.").
	for _, filter := range []string{
		directorySubject(roomID), subjectPrefix + "C." + string(roomID) + ".>",
		subjectPrefix + "U." + string(roomID) + ".>",
	} {
		if err := s.purge(ctx, filter); err != nil {
			return bus.E(bus.Unavailable, "some files of room %s are not removed: %w", roomID, err).WithHint("repeat the command")
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.purged[roomID] = true
	return nil
}

// purgeRooms deletes the files of archived rooms, to finish purges that were interrupted. s.purged remembers the rooms
// that this process has already emptied.
func (s *Store) purgeRooms(ctx context.Context) error {
	for _, r := range s.cfg.View.State().Rooms() {
		room, _, _ := s.cfg.View.State().Room(r.ID) // read it again, because a restore may have begun since

		s.mu.Lock()
		alreadyPurged := s.purged[r.ID]

		// MustPurge is false for a room that is in use or being restored. It may get files again, so forget any earlier
		// purge.
		if !room.MustPurge() {
			delete(s.purged, r.ID)
		}
		s.mu.Unlock()

		if alreadyPurged || !room.MustPurge() {
			continue
		}
		if err := s.PurgeRoom(ctx, r.ID); err != nil {
			return err
		}
	}
	return nil
}

// Reconcile removes the orphaned chunks of interrupted uploads, deletions and purges, and releases reserved space that
// no file needs. It finds the chunks by their markers: messages that flag a file while it is being uploaded or deleted.
// It returns the number of files whose chunks it removed. Several nodes may run it at once.
func (s *Store) Reconcile(ctx context.Context) (removed int, err error) {
	if err := s.purgeRooms(ctx); err != nil {
		return 0, err
	}

	markers, err := s.listMarkers(ctx)
	if err != nil {
		return 0, err
	}
	for _, marker := range markers {
		if s.cfg.Now().Sub(marker.At) < staleMarkerAge {
			continue
		}

		roomName, blobID, _ := strings.Cut(strings.TrimPrefix(marker.Subject, subjectPrefix+"U."), ".")
		roomID, err := bus.ParseRoomID(roomName)
		if err != nil || blobID == "" {
			s.cfg.Log.Warn("an upload marker names no valid room", "subject", marker.Subject)
			continue
		}

		// If the file isn't in the room's directory, its uploader may only be paused, and must not commit it after the
		// chunks are gone. So rewrite the directory unchanged. The uploader's commit then fails its compare-and-set,
		// retries, and finds that its marker is too old.
		isListed := false
		err = s.updateDirectory(ctx, roomID, change.Caller{}, func(d record.BlobDirectory) (record.BlobDirectory, error) {
			isListed = slices.ContainsFunc(d.Blobs, func(file record.StoredBlob) bool { return file.ID == blobID })
			if isListed {
				return d, errNothingToDo // succeeds without writing
			}
			return d, nil
		})
		if err != nil {
			return removed, err
		}

		if isListed {
			err = s.purge(ctx, marker.Subject) // the file is in use, so remove only its marker
		} else {
			err = errors.Join(s.purge(ctx, chunksFilter(roomID, blobID)), s.purge(ctx, marker.Subject))
			removed++
		}
		if err != nil {
			return removed, bus.E(bus.Unavailable, "chunks of room %s not removed: %w", roomID, err)
		}
	}

	// If any marker didn't lead to a removal, it may belong to an active upload, which needs the space that it has
	// reserved.
	if len(markers) > removed {
		return removed, nil
	}
	return removed, s.releaseSpace(ctx)
}

// listMarkers returns the marker messages of all rooms. A marker flags a file that is being uploaded or deleted. Markers
// written during the call may be missed.
func (s *Store) listMarkers(ctx context.Context) (markers []stream.Message, err error) {
	subjects, err := stream.Subjects(ctx, s.cfg.Conn, Stream, subjectPrefix+"U.*.*") // U.<room>.<file ID>
	if err != nil {
		return nil, s.wrapStoreError(err, "the blob store cannot be read now")
	}

	for batch := range slices.Chunk(subjects, subjectsPerRead) {
		msgs, err := s.readCurrent(ctx, batch...)
		if err != nil {
			return nil, err
		}
		markers = append(markers, msgs...)
	}
	return markers, nil
}

// removeChunks deletes a file's chunks, and then the marker message that flags them for cleanup. It only logs a failure,
// because Reconcile finishes the job later.
func (s *Store) removeChunks(ctx context.Context, roomID bus.RoomID, blobID string) {
	for _, filter := range []string{chunksFilter(roomID, blobID), markerSubject(roomID, blobID)} {
		if err := s.purge(ctx, filter); err != nil {
			s.cfg.Log.Warn("chunks not removed; the reconciler will", "room", roomID, "blob", blobID, "err", err)
			return
		}
	}
}

// purge deletes the messages in the file stream whose subjects match filter. A missing stream is not an error.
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
