package backup

import (
	"context"
	"io"
	"time"

	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/cli/unibusctl/internal/longwork"
)

// This file tells package longwork of the steps that do not pass through package streamio.

// recordTimeout is a generous time for the requests about one record, room or cursor.
const recordTimeout = time.Second

// recordBytes is about what a record takes on its way.
func recordBytes(r stream.Record) int64 { return int64(len(r.Key) + len(r.Value)) }

// countParts makes the records of sources count as progress. After the last one, it allows the time to read the new file back.
func countParts(ctx context.Context, sources []partSource) {
	var total int64
	for i, s := range sources {
		sources[i].forEachRecord = func(emit func(stream.Record) error) (stream.Extent, error) {
			read := longwork.Counter{What: s.name + ": read"}
			extent, err := s.forEachRecord(func(r stream.Record) error {
				total += recordBytes(r)
				if IsAccountPart(s.name) { // its streams tell how far they are
					longwork.Advance(ctx)
				} else {
					read.Add(ctx, recordBytes(r))
				}
				return emit(r)
			})
			longwork.Advance(ctx)
			if i == len(sources)-1 {
				longwork.Allow(ctx, streamio.TransferTimeout(total))
			}
			return extent, err
		}
	}
}

// allowForRecords allows the time for a step that makes requests about each record or cursor of the backup.
func (r *Restorable) allowForRecords(ctx context.Context) (done func()) {
	records := 0
	for _, p := range r.counts {
		if !IsRoomPart(p.Part) && !IsAccountPart(p.Part) {
			records += p.Records
		}
	}
	return longwork.Allow(ctx, time.Duration(records)*recordTimeout)
}

// countChecked returns a writer for the bytes that a check of the backup has read. It fails once ctx has ended.
func countChecked(ctx context.Context, what string, total int64) io.Writer {
	checked := longwork.Counter{What: "checking the backup's " + what + ":", Total: total}
	return writerFunc(func(p []byte) (int, error) {
		checked.Add(ctx, int64(len(p)))
		return len(p), ctx.Err()
	})
}
