package backup

import (
	"bytes"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"unibus.internal/internal/natsd/stream"
)

// Reading rooms concurrently gives the same bytes as reading them sequentially. A room that cannot be read fails the
// backup and cancels the other readers.
func TestPrefetchReadsRoomsConcurrently(t *testing.T) {
	synctest.Test(t, testPrefetch) // fails if a goroutine is left
}

func testPrefetch(t *testing.T) {
	at := time.Date(2026, 11, 25, 10, 0, 0, 0, time.UTC)
	const rooms = 12
	var active, peak atomic.Int64
	broken, lost := -1, errors.New("room 7 is lost")
	var sources []partSource
	for i := range rooms {
		sources = append(sources, partSource{
			fmt.Sprint("room:", i), "ROOM", at,
			func(emit func(stream.Record) error) (stream.Extent, error) {
				n := active.Add(1)
				defer active.Add(-1)
				for was := peak.Load(); n > was && !peak.CompareAndSwap(was, n); was = peak.Load() {
				}
				if i == broken {
					return stream.Extent{}, lost
				}
				messages := uint64(i * 20)
				for m := range messages {
					if err := emit(stream.Record{Key: "k", Revision: m + 1, At: at, Value: fmt.Append(nil, i, m)}); err != nil {
						return stream.Extent{}, err
					}
				}
				return stream.Extent{Messages: messages, FirstSeq: 1, LastSeq: messages}, nil
			},
		})
	}
	lines := func(from []partSource) (string, error) {
		var b bytes.Buffer
		_, err := writeLines(&b, snapshotInfo{at, stream.FirstLevel}, from)
		return b.String(), err
	}
	want, err := lines(sources)
	if err != nil || peak.Load() != 1 {
		t.Fatal(peak.Load(), err)
	}
	prefetched, done := prefetch(sources)
	got, err := lines(prefetched)
	if done(); err != nil || got != want {
		t.Errorf("other bytes, or %v", err)
	}
	if peak.Load() < 2 || peak.Load() > maxConcurrentRooms {
		t.Errorf("%d rooms were read at once", peak.Load())
	}
	broken = 7
	prefetched, done = prefetch(sources)
	if _, err := lines(prefetched); !errors.Is(err, lost) {
		t.Errorf("%v", err)
	}
	done()
}
