package audit

import (
	"cmp"
	"context"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

// LastSequence returns the sequence number of the audit log's newest block, without reading it.
func LastSequence(ctx context.Context, nc *nats.Conn) (uint64, error) {
	info, err := streamInfo(ctx, nc, mainStream)
	if err != nil {
		return 0, err
	}
	return info.State.LastSeq, nil
}

// CursorOf returns the cursor at r. With bus.AuditQuery.Newest, it selects the entries before r.
func CursorOf(r bus.AuditRecord) string { return cursor{r.Seq, r.Index}.String() }

// CompareCursors orders two cursors of the same stream, the older first. An empty or invalid cursor is before all others.
func CompareCursors(a, b string) int {
	first, _ := parseCursor(a)
	second, _ := parseCursor(b)
	return cmp.Or(cmp.Compare(first.Seq, second.Seq), cmp.Compare(first.Index, second.Index))
}
