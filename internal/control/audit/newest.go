package audit

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
)

// initialBatchBlocks is the number of audit blocks in the first batch that readNewest reads. Most queries need no more.
const initialBatchBlocks = 32

// readNewest pages backwards through the audit log. It returns the newest entries that match q and come before q's
// cursor, if it has one. They are sorted oldest first. next is the cursor for the page before this one, or "" if there
// is none. After about 1 s, it returns what it has found so far.
//
// Each stream message is a block of several entries, and a cursor is a block's sequence and an index into that block.
func readNewest(ctx context.Context, nc *nats.Conn, q query) (records []bus.AuditRecord, next string, err error) {
	info, err := streamInfo(ctx, nc, q.stream)
	if err != nil {
		return nil, "", err
	}

	// The cursor is an upper bound here. Take it out of q, whose filter would treat it as a lower bound.
	batchEnd := info.State.LastSeq
	before := q.cursor
	if before.Seq > 0 {
		batchEnd = min(batchEnd, before.Seq)
	}
	q.cursor = cursor{}

	// A consumer can only read forwards, so step backwards in batches that grow fourfold, and read each batch forwards.
	// With a first batch of 10 and 100 blocks, those would be 91 to 100, then 51 to 90, then 1 to 50.
	records = []bus.AuditRecord{}
	started := time.Now()
	isLastBatch := false
	for batchSize := uint64(initialBatchBlocks); !isLastBatch; batchSize *= 4 {
		batchStart := max(info.State.FirstSeq, batchEnd-min(batchEnd, batchSize)+1) // the min keeps the unsigned subtraction from wrapping around
		isLastBatch = batchStart <= info.State.FirstSeq
		batchRecords := []bus.AuditRecord{}
		timedOut := false

		config := nats.ConsumerConfig{
			DeliverPolicy: nats.DeliverByStartSequencePolicy, OptStartSeq: batchStart,
			FilterSubject: q.stream.chainFilter(),
		}

		// Collect the batch's matching entries. The callback returns false to stop reading.
		err := readMessages(ctx, nc, q.stream, config, func(m stream.Message) bool {
			// The first batch is exempt from the time limit.
			timedOut = batchSize > initialBatchBlocks && time.Since(started) > maxPageTime
			if timedOut || m.Sequence > batchEnd {
				return false
			}

			// Entries are older than the block that stores them. So once a block predates q.Since, earlier batches
			// can't match.
			isLastBatch = isLastBatch || m.At.Before(q.Since.Add(-2*stream.ClockTolerance))

			// Keep the entries before the cursor: all those of earlier blocks, and in the cursor's own block, those
			// with a lower index.
			q.forEachRecord(m, func(r bus.AuditRecord) bool {
				if before.Seq == 0 || r.Seq < before.Seq || r.Index < before.Index {
					batchRecords = append(batchRecords, r)
				}
				return true
			})
			return m.Sequence < batchEnd
		})
		if err != nil {
			return nil, "", err
		}

		if timedOut {
			// Discard the unfinished batch. The next page reads it again, starting with a small batch.
			return records, cursor{batchEnd + 1, 0}.String(), nil
		}

		// Put the batch in front of the newer entries. If that fills the page, keep the newest ones.
		records = append(batchRecords, records...)
		if len(records) >= q.Limit {
			records = records[len(records)-q.Limit:]
			return records, cursor{records[0].Seq, records[0].Index}.String(), nil
		}
		batchEnd = batchStart - 1
	}
	return records, "", nil
}
