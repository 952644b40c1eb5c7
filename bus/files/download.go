package files

import (
	"context"
	"errors"

	"unibus.internal/bus"
	"unibus.internal/bus/replica"
	"unibus.internal/bus/stream"
)

// Read reads n bytes of a file, starting at offset, and passes them to emit in order, one piece at a time. emit must not
// retain a piece. Read prefetches the following pieces. It returns a bus.NotFound error if the file is removed during the
// read.
func (s *Store) Read(ctx context.Context, id bus.RoomID, blob bus.StoredBlob, offset, n int64, emit func([]byte) error) error {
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
	var ahead []prefetch
	defer func() {
		for _, p := range ahead {
			p.slot.release()
		}
	}()
	w := window{make(slots, downloadSlots), s.shared}
	next := offset / ChunkSize
	first := offset / ChunkSize
	last := (offset + n - 1) / ChunkSize
	for k := first; k <= last; k++ {
		for ; next <= last; next++ {
			p := prefetch{make(chan piece, 1), w.tryAcquire()}
			k := next
			if p.slot == nil { // then ahead is not empty
				break
			}
			ahead = append(ahead, p)
			go func() {
				data, err := s.readChunk(ctx, id, blob, k)
				p.result <- piece{data, err}
			}()
		}
		got := <-ahead[0].result
		ahead[0].slot.release()
		ahead = ahead[1:]
		if got.err != nil {
			return got.err
		}
		data := got.data
		if end := offset + n - k*ChunkSize; end < int64(len(data)) {
			data = data[:end]
		}
		if k == first {
			data = data[offset-k*ChunkSize:]
		}
		if err := emit(data); err != nil {
			return err
		}
	}
	return nil
}

// readChunk reads one chunk from any replica. If that replica has lost the chunk, it
// reads from another.
func (s *Store) readChunk(ctx context.Context, id bus.RoomID, blob bus.StoredBlob, k int64) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, chunkTotalTimeout)
	defer cancel()
	subject := chunkSubject(id, blob.ID, k)
	checkSize := func(data []byte) ([]byte, error) {
		if want := min(blob.Size-k*ChunkSize, ChunkSize); int64(len(data)) != want {
			return nil, bus.E(bus.Internal, "chunk %d of %s has %d bytes, not %d", k, blob.ID, len(data), want)
		}
		return data, nil
	}
	for {
		try, stop := context.WithTimeout(ctx, chunkTimeout)
		m, err := s.cfg.Conn.RequestWithContext(try, "$JS.API.DIRECT.GET."+Stream+"."+subject, nil)
		stop()
		switch {
		case err == nil && m.Header.Get("Status") == "":
			return checkSize(m.Data)
		case err == nil && m.Header.Get("Status") == "404":
			// Either this replica lags or is damaged, or somebody has removed the
			// file since its lookup.
			current, err := s.Find(ctx, id, blob.Name)
			if err == nil && current.ID != blob.ID {
				err = bus.E(bus.NotFound, "someone replaced the file during the download")
			}
			if err != nil {
				return nil, err
			}
			if m, err := replica.Last(ctx, s.cfg.Conn, Stream, subject); err == nil && m != nil {
				return checkSize(m.Data)
			}
		}
		if stream.Pause(ctx, retryInterval) != nil {
			return nil, bus.E(bus.Unavailable, "chunk %d of a file cannot be read now: %w", k, errors.Join(err, context.Cause(ctx)))
		}
	}
}
