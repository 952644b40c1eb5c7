package backup

import (
	"context"
	"io"
	"time"

	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/internal/natsd/stream"
)

// This file reports progress to package longwork, for the steps that don't go through package streamio.

// recordTimeout is a generous time limit for the requests about one record, room or cursor.
const recordTimeout = time.Second

// recordBytes returns the approximate size of a record in transit.
func recordBytes(r stream.Record) int64 { return int64(len(r.Key) + len(r.Value)) }

// reportProgress wraps sources in place so that each record is reported as progress, which keeps the backup from timing
// out as stalled.
func reportProgress(ctx context.Context, sources []partSource) {
	var total int64
	for i, s := range sources {
		sources[i].forEachRecord = func(emit func(stream.Record) error) (stream.Extent, error) {
			progress := longwork.Counter{What: s.name + ": read"}
			extent, err := s.forEachRecord(func(r stream.Record) error {
				total += recordBytes(r)
				if IsAccountPart(s.name) { // its streams report their own byte counts
					longwork.Advance(ctx)
				} else {
					progress.Add(ctx, recordBytes(r))
				}
				return emit(r)
			})

			longwork.Advance(ctx)

			// After the last part, allow time for reading the new file back.
			if i == len(sources)-1 {
				longwork.Allow(ctx, streamio.TransferTimeout(total))
			}
			return extent, err
		}
	}
}

// allowForRecords extends the timeout that cancels ctx when the work stalls, for a step that makes requests for each
// control-plane record or cursor in the backup. Call done when the step ends.
func (r *Restorable) allowForRecords(ctx context.Context) (done func()) {
	records := 0
	for _, p := range r.counts {
		if !IsRoomPart(p.Part) && !IsAccountPart(p.Part) && !isLogPart(p.Part) { // those parts hold messages, which aren't requested one by one
			records += p.Records
		}
	}
	return longwork.Allow(ctx, time.Duration(records)*recordTimeout)
}

// newProgressWriter returns a writer that reports the bytes written to it as progress in checking the backup. It fails
// once ctx is canceled.
func newProgressWriter(ctx context.Context, what string, total int64) io.Writer {
	checked := longwork.Counter{What: "checking the backup's " + what + ":", Total: total}
	return writerFunc(func(p []byte) (int, error) {
		checked.Add(ctx, int64(len(p)))
		return len(p), ctx.Err()
	})
}
