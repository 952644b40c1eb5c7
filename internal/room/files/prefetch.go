package files

import (
	"context"
	"sync/atomic"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

const (
	// maxChunksAhead is how many chunks are prefetched, which limits the memory needed to copy one room's files.
	maxChunksAhead = 32
	// All rooms that are being copied share a limited number of request slots, because each chunk must cross the
	// network within chunkTimeout. Small chunks have separate slots, since it takes more of them to saturate the
	// network.
	smallChunkBytes = 8 << 10
	smallCopySlots  = 32
	largeCopySlots  = 6
)

type fetchedChunk struct {
	data []byte
	err  error
}

// prefetchedFiles yields the chunks of several files in order.
type prefetchedFiles <-chan chan fetchedChunk

func countChunks(blob record.StoredBlob) int64 { return (blob.Size + ChunkSize - 1) / ChunkSize }

// prefetchFiles starts reading the chunks of blobs in the background, up to maxChunksAhead ahead of the caller. Call
// read on the result for each blob in order. Canceling ctx stops the prefetching.
func (s *Store) prefetchFiles(ctx context.Context, roomID bus.RoomID, blobs []record.StoredBlob) prefetchedFiles {
	// Each chunk has its own result channel, which keeps the chunks in order although they are fetched concurrently.
	ahead := make(chan chan fetchedChunk, maxChunksAhead)
	go func() {
		defer close(ahead)
		for _, blob := range blobs {
			if err := s.prefetchFile(ctx, roomID, blob, ahead); err != nil {
				return // ctx is canceled
			}
		}
	}()
	return ahead
}

// prefetchFile starts reading each chunk of blob, and sends the channel for its result to ahead, in order. It blocks
// while ahead is full, and returns an error only if ctx is canceled.
func (s *Store) prefetchFile(ctx context.Context, roomID bus.RoomID, blob record.StoredBlob, ahead chan<- chan fetchedChunk) error {
	var failure atomic.Pointer[error] // once a chunk has failed, the file's remaining chunks aren't requested
	for index := range countChunks(blob) {
		result := make(chan fetchedChunk, 1)
		select {
		case ahead <- result:
		case <-ctx.Done():
			return ctx.Err()
		}

		if err := failure.Load(); err != nil {
			result <- fetchedChunk{err: *err}
			continue
		}

		// Limit the number of concurrent requests. Small chunks have a limit of their own, because it takes more of them
		// to saturate the network.
		pool := s.largeChunkSlots
		if blob.Size-index*ChunkSize <= smallChunkBytes {
			pool = s.smallChunkSlots
		}
		pool <- struct{}{} // wait for a free slot
		go func() {
			defer pool.release()
			data, err := s.readChunk(ctx, roomID, blob, index)
			if err != nil {
				failure.Store(&err)
			}
			result <- fetchedChunk{data, err}
		}()
	}
	return nil
}

// read passes the chunks of the next file, which must be blob, to emit. A bus.NotFound error means that the file was
// removed in the meantime, and the caller can go on to the next file. After any other error, p is unusable.
func (p prefetchedFiles) read(blob record.StoredBlob, emit func([]byte) error) (notFoundErr error) {
	for range countChunks(blob) {
		result, ok := <-p
		if !ok {
			return bus.E(bus.Unavailable, "the copy was interrupted: %w", context.Canceled)
		}

		switch chunk := <-result; {
		case notFoundErr != nil: // discard the file's remaining chunks, to reach the next file
		case bus.CodeOf(chunk.err) == bus.NotFound:
			notFoundErr = chunk.err
		case chunk.err != nil:
			return chunk.err
		default:
			if err := emit(chunk.data); err != nil {
				return err
			}
		}
	}
	return notFoundErr
}
