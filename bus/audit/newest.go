package audit

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// initialBatchBlocks is the number of audit blocks in the first batch that readNewest reads. Most queries need no more.
const initialBatchBlocks = 32

// readNewest returns a page of the newest audit entries that match q, oldest first, and the cursor for the page before
// it. The cursor is empty if there are no earlier entries. If q.after is set, the page contains only entries before
// that cursor. Like Read, it returns what it has found after about 1 s.
func readNewest(ctx context.Context, nc *nats.Conn, q query) (records []bus.AuditRecord, next string, err error) {
	info, err := streamInfo(ctx, nc, q.stream)
	if err != nil {
		return nil, "", err
	}

	// When paging backwards, the cursor is an upper bound. Clear it in q, which would treat it as a lower bound.
	lastSeq := info.State.LastSeq
	before := q.after
	if before.Seq > 0 {
		lastSeq = min(lastSeq, before.Seq)
	}
	q.after = cursor{}

	// A consumer can only read forwards, so step backwards through the log in growing batches. Each stream message is a
	// block of several entries, and a cursor is a block's sequence and an index into it.
	records = []bus.AuditRecord{}
	started := time.Now()
	reachedStart := false
	for batchSize := uint64(initialBatchBlocks); !reachedStart; batchSize *= 4 {
		firstSeq := max(info.State.FirstSeq, lastSeq-min(lastSeq, batchSize)+1)
		reachedStart = firstSeq <= info.State.FirstSeq
		batchRecords := []bus.AuditRecord{}
		timedOut := false

		config := nats.ConsumerConfig{
			DeliverPolicy: nats.DeliverByStartSequencePolicy, OptStartSeq: firstSeq,
			FilterSubject: q.stream.chainFilter(),
		}
		err := readMessages(ctx, nc, q.stream, config, false /* tail */, func(m stream.Message) bool {
			// The first batch is exempt from the time limit.
			timedOut = batchSize > initialBatchBlocks && time.Since(started) > maxPageTime
			if timedOut || m.Sequence > lastSeq {
				return false
			}

			// A block is stored after its entries were created, so blocks older than this one can't match q.Since.
			reachedStart = reachedStart || m.At.Before(q.Since.Add(-2*stream.ClockTolerance))
			q.forEachRecord(m, func(r bus.AuditRecord) bool {
				if before.Seq == 0 || r.Seq < before.Seq || r.Index < before.Index { // only the cursor's own block can have entries at or after the cursor
					batchRecords = append(batchRecords, r)
				}
				return true
			})
			return m.Sequence < lastSeq
		})
		if err != nil {
			return nil, "", err
		}

		if timedOut {
			// Discard the unfinished batch. The next page reads it again, starting with a small batch.
			return records, cursor{lastSeq + 1, 0}.String(), nil
		}

		records = append(batchRecords, records...)
		if len(records) >= q.Limit {
			records = records[len(records)-q.Limit:]
			return records, cursor{records[0].Seq, records[0].Index}.String(), nil
		}
		lastSeq = firstSeq - 1
	}
	return records, "", nil
}
