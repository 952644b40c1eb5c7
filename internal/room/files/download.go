package files

import (
	"context"
	"errors"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/tick"
)

// Read reads n bytes of a file, starting at offset, and passes them to emit in order, one piece at a time. emit must not
// retain a piece. Read prefetches the following pieces. It returns a bus.NotFound error if the file is removed during the
// read.
func (s *Store) Read(ctx context.Context, roomID bus.RoomID, blob record.StoredBlob, offset, n int64, emit func([]byte) error) error {
	if n == 0 {
		return nil
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	type piece struct {
		data []byte
		err  error
	}
	type prefetch struct {
		result chan piece
		slot   slots
	}
	var prefetched []prefetch
	defer func() {
		for _, p := range prefetched {
			p.slot.release()
		}
	}()

	// The window limits the chunks in flight, with some slots for this download alone and some shared with other
	// transfers.
	window := window{make(slots, downloadSlots), s.sharedSlots}
	nextToFetch := offset / ChunkSize
	firstChunk := offset / ChunkSize
	lastChunk := (offset + n - 1) / ChunkSize
	for chunk := firstChunk; chunk <= lastChunk; chunk++ {
		// Start fetching as many further chunks as the window has slots for.
		for ; nextToFetch <= lastChunk; nextToFetch++ {
			p := prefetch{make(chan piece, 1), window.tryAcquire()}
			index := nextToFetch
			if p.slot == nil { // the window is full, so there is a prefetched chunk to wait for
				break
			}
			prefetched = append(prefetched, p)
			go func() {
				data, err := s.readChunk(ctx, roomID, blob, index)
				p.result <- piece{data, err}
			}()
		}

		fetched := <-prefetched[0].result
		prefetched[0].slot.release()
		prefetched = prefetched[1:]
		if fetched.err != nil {
			return fetched.err
		}

		// Trim the chunk to the requested range.
		data := fetched.data
		if end := offset + n - chunk*ChunkSize; end < int64(len(data)) {
			data = data[:end]
		}
		if chunk == firstChunk {
			data = data[offset-chunk*ChunkSize:]
		}
		if err := emit(data); err != nil {
			return err
		}
	}
	return nil
}

// readChunk returns one chunk of a file, read from any replica. If that replica lacks the chunk, it reads from another.
// It retries for up to chunkTotalTimeout, and returns a bus.NotFound error if the file has been removed or replaced.
func (s *Store) readChunk(ctx context.Context, roomID bus.RoomID, blob record.StoredBlob, index int64) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, chunkTotalTimeout)
	defer cancel()

	subject := chunkSubject(roomID, blob.ID, index)
	checkSize := func(data []byte) ([]byte, error) {
		if want := min(blob.Size-index*ChunkSize, ChunkSize); int64(len(data)) != want {
			return nil, bus.E(bus.Internal, "chunk %d of %s has %d bytes, not %d", index, blob.ID, len(data), want)
		}
		return data, nil
	}

	for {
		attemptCtx, cancelAttempt := context.WithTimeout(ctx, chunkTimeout)
		m, err := s.cfg.Conn.RequestWithContext(attemptCtx, "$JS.API.DIRECT.GET."+Stream+"."+subject, nil)
		cancelAttempt()

		switch {
		case err == nil && m.Header.Get("Status") == "":
			return checkSize(m.Data)
		case err == nil && m.Header.Get("Status") == "404":
			// Either this replica lags or is corrupt, or somebody has removed the file since its lookup.
			current, err := s.Find(ctx, roomID, blob.Name)
			if err != nil {
				return nil, err
			}
			if current.ID != blob.ID {
				return nil, bus.E(bus.NotFound, "someone replaced the file during the download")
			}
			if m, err := replica.Last(ctx, s.cfg.Conn, Stream, subject); err == nil && m != nil {
				return checkSize(m.Data)
			}
		}

		if tick.Pause(ctx, retryInterval) != nil {
			return nil, bus.E(bus.Unavailable, "chunk %d of a file cannot be read now: %w", index, errors.Join(err, context.Cause(ctx)))
		}
	}
}
