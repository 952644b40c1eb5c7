package ui

import (
	"context"
	"slices"

	"golang.org/x/sync/errgroup"

	"unibus.internal/bus"
	"unibus.internal/internal/control/audit"
)

const (
	auditBatchSize        = 200 // entries in one request
	maxParallelAuditReads = 4
)

// auditSource returns the newest audit entries before a cursor that match one query, and the cursor for older ones.
type auditSource func(ctx context.Context, before string) (records []bus.AuditRecord, next string, err error)

// auditReader reads several queries of the audit log backwards, as if they were one. That works because a cursor is a
// position in the log, whatever the query.
type auditReader struct {
	sources []auditSource
	cursors []string // where each source continues; empty once it is exhausted
	pending []bus.AuditRecord

	// horizon is the cursor from which on every source has been read. After the first batch, it is empty only at the end.
	horizon string
}

// newAuditReader returns a reader for the entries before a cursor, or for the newest if that is empty.
func newAuditReader(sources []auditSource, before string) *auditReader {
	return &auditReader{sources: sources, cursors: slices.Repeat([]string{before}, len(sources)), horizon: before}
}

// nextBatch returns the following entries, newest first and each once. A batch can be empty although older entries
// exist, because a node searches for only a second. Don't call it again once it has left the horizon empty.
func (r *auditReader) nextBatch(ctx context.Context) ([]bus.AuditRecord, error) {
	if err := r.readSourcesAtHorizon(ctx); err != nil {
		return nil, err
	}
	r.horizon = slices.MaxFunc(append([]string{""}, r.cursors...), audit.CompareCursors)

	slices.SortFunc(r.pending, func(a, b bus.AuditRecord) int { return audit.CompareCursors(audit.CursorOf(b), audit.CursorOf(a)) })
	r.pending = slices.CompactFunc(r.pending, func(a, b bus.AuditRecord) bool { return a.Seq == b.Seq && a.Index == b.Index })

	// Entries beyond the horizon must wait, because another source may have newer ones.
	end := slices.IndexFunc(r.pending, func(record bus.AuditRecord) bool { return audit.CompareCursors(audit.CursorOf(record), r.horizon) < 0 })
	if end < 0 {
		end = len(r.pending)
	}
	batch := r.pending[:end]
	r.pending = slices.Clone(r.pending[end:])
	return batch, nil
}

// readSourcesAtHorizon reads one more page of each source that the others are waiting for.
func (r *auditReader) readSourcesAtHorizon(ctx context.Context) error {
	pages := make([][]bus.AuditRecord, len(r.sources))
	var reads errgroup.Group
	reads.SetLimit(maxParallelAuditReads)
	for i, read := range r.sources {
		if r.cursors[i] == r.horizon {
			reads.Go(func() (err error) {
				pages[i], r.cursors[i], err = read(ctx, r.horizon)
				return err
			})
		}
	}

	err := reads.Wait()
	r.pending = append(r.pending, slices.Concat(pages...)...)
	return err
}
