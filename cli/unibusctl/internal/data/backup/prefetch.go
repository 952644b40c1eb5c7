package backup

import (
	"errors"
	"sync"

	"unibus.internal/internal/natsd/stream"
)

const (
	// maxConcurrentRooms is the number of rooms that are read in parallel.
	maxConcurrentRooms = 4
	// prefetchBufferSize is the maximum number of buffered messages per room.
	prefetchBufferSize = 32
)

var errPrefetchCanceled = errors.New("reading was canceled because another part of the backup failed")

// prefetch wraps sources so that the next few are read concurrently while one is being written. The returned sources
// must be consumed in order. This helps because most rooms are small, and locating their replicas takes much longer
// than reading them. Call cancel to stop the readers after an error.
func prefetch(sources []partSource) (out []partSource, cancel func()) {
	type reader struct {
		records chan stream.Record
		extent  stream.Extent // extent and err are set before records is closed
		err     error
	}

	canceled := make(chan struct{})
	cancel = sync.OnceFunc(func() { close(canceled) })

	started := []*reader{}
	start := func(s partSource) {
		r := &reader{records: make(chan stream.Record, prefetchBufferSize)}
		started = append(started, r)
		go func() {
			defer close(r.records)
			r.extent, r.err = s.forEachRecord(func(m stream.Record) error {
				select {
				case r.records <- m:
					return nil
				case <-canceled:
					return errPrefetchCanceled
				}
			})
		}()
	}

	for i, s := range sources {
		s.forEachRecord = func(emit func(stream.Record) error) (stream.Extent, error) {
			// Start this source and the next few, unless they are running already.
			for len(started) < min(i+maxConcurrentRooms, len(sources)) {
				start(sources[len(started)])
			}
			for m := range started[i].records {
				if err := emit(m); err != nil {
					return stream.Extent{}, err
				}
			}
			return started[i].extent, started[i].err
		}
		out = append(out, s)
	}
	return out, cancel
}
