package files

import (
	"context"
	"sync/atomic"

	"unibus.internal/bus"
)

const (
	// maxChunksAhead limits the memory of a copy of one room's files.
	maxChunksAhead = 32
	// The copies of all rooms share the slots for requests, because each chunk must cross the link within chunkTimeout. Small chunks
	// have their own, since it takes more of them to fill the link.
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

func countChunks(blob bus.StoredBlob) int64 { return (blob.Size + ChunkSize - 1) / ChunkSize }

// prefetchFiles reads ahead, also beyond the end of a file, until ctx ends.
func (s *Store) prefetchFiles(ctx context.Context, id bus.RoomID, blobs []bus.StoredBlob) prefetchedFiles {
	ahead := make(chan chan fetchedChunk, maxChunksAhead)
	go func() {
		defer close(ahead)
		for _, blob := range blobs {
			var failure atomic.Pointer[error] // spares the requests for the rest of a removed file
			for k := range countChunks(blob) {
				result := make(chan fetchedChunk, 1)
				select {
				case ahead <- result:
				case <-ctx.Done():
					return
				}
				if err := failure.Load(); err != nil {
					result <- fetchedChunk{err: *err}
					continue
				}
				slot := s.largeCopies
				if blob.Size-k*ChunkSize <= smallChunkBytes {
					slot = s.smallCopies
				}
				slot <- struct{}{}
				go func() {
					defer slot.release()
					data, err := s.readChunk(ctx, id, blob, k)
					if err != nil {
						failure.Store(&err)
					}
					result <- fetchedChunk{data, err}
				}()
			}
		}
	}()
	return ahead
}

// read passes the chunks of the next file, which must be blob, to emit. Further files can be read after a bus.NotFound error, which
// means that this one was removed meanwhile, but after no other.
func (p prefetchedFiles) read(blob bus.StoredBlob, emit func([]byte) error) (removed error) {
	for range countChunks(blob) {
		result, ok := <-p
		if !ok {
			return bus.E(bus.Unavailable, "the copy was interrupted: %w", context.Canceled)
		}
		switch chunk := <-result; {
		case removed != nil:
		case bus.CodeOf(chunk.err) == bus.NotFound:
			removed = chunk.err
		case chunk.err != nil:
			return chunk.err
		default:
			if err := emit(chunk.data); err != nil {
				return err
			}
		}
	}
	return removed
}
