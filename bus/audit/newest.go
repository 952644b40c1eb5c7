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

// readNewest returns a page of the newest matching entries, reading the audit log backwards in growing batches. Like Read,
// it returns what it has found after 1 s. If q.after is set, the page contains only entries before that cursor.
func readNewest(ctx context.Context, nc *nats.Conn, q query) (records []bus.AuditRecord, next string, err error) {
	info, err := streamInfo(ctx, nc, q.stream)
	if err != nil {
		return nil, "", err
	}
	end := info.State.LastSeq
	before := q.after
	if before.Seq > 0 {
		end = min(end, before.Seq)
	}
	q.after = cursor{}
	records = []bus.AuditRecord{}
	started := time.Now()
	complete := false
	for size := uint64(initialBatchBlocks); !complete; size *= 4 {
		begin := max(info.State.FirstSeq, end-min(end, size)+1)
		complete = begin <= info.State.FirstSeq
		found := []bus.AuditRecord{}
		late := false
		start := nats.ConsumerConfig{
			DeliverPolicy: nats.DeliverByStartSequencePolicy, OptStartSeq: begin,
			FilterSubject: q.stream.chainFilter(),
		}
		err := readMessages(ctx, nc, q.stream, start, false, func(m stream.Message) bool {
			late = size > initialBatchBlocks && time.Since(started) > maxPageTime
			if late || m.Sequence > end {
				return false
			}
			complete = complete || m.At.Before(q.Since.Add(-2*stream.ClockTolerance)) // a block is stored after its entries were made
			q.forEachRecord(m, func(r bus.AuditRecord) bool {
				if before.Seq == 0 || r.Seq < before.Seq || r.Index < before.Index {
					found = append(found, r)
				}
				return true
			})
			return m.Sequence < end
		})
		if err != nil {
			return nil, "", err
		}
		if late { // the next page begins with a smaller part
			return records, cursor{end + 1, 0}.String(), nil
		}
		records = append(found, records...)
		if len(records) >= q.Limit {
			records = records[len(records)-q.Limit:]
			return records, cursor{records[0].Seq, records[0].Index}.String(), nil
		}
		end = begin - 1
	}
	return records, "", nil
}
