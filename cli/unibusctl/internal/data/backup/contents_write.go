package backup

import (
	"cmp"
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/change"
	"unibus.internal/bus/history"
	"unibus.internal/bus/rescue"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/cli/unibusctl/internal/term"
)

// maxConcurrentRestores is the number of rooms that a restore works on at once. It uploads one, while the earlier ones wait for their
// replicas and are read back.
const maxConcurrentRestores = 8

// partWriter restores one part of the backup in its own goroutine.
type partWriter struct {
	records chan stream.Record
	sent    longwork.Counter
	ended   chan struct{}
	err     error // set before ended is closed
}

// write restores the messages and files that plan marked with ActionWrite. It reads the backup once.
func (r *contentRestorer) write(ctx context.Context) error {
	writes := map[string]*RoomReport{}
	for _, report := range r.report {
		if report.Action == ActionWrite {
			writes[report.partName()] = report
		}
	}
	if len(writes) == 0 {
		return nil
	}
	var previous *RoomReport
	var current *partWriter
	var running []*partWriter
	shrinkTo := func(count int) (err error) {
		for ; len(running) > count; running = running[1:] {
			<-running[0].ended
			err = cmp.Or(err, running[0].err)
		}
		return err
	}
	err := r.backup.scanRooms(lineHandler{
		onPartBegin: func(part rescue.Part) error {
			report := writes[part.Name]
			if report == nil {
				return nil
			}
			others := maxConcurrentRestores - 1
			if previous != nil && r.mustEndBefore(previous, report) {
				others = 0
			}
			if err := shrinkTo(others); err != nil {
				return err
			}
			previous = report
			current = r.startWriter(ctx, report)
			running = append(running, current)
			return nil
		},
		onRecord: func(_ string, m stream.Record) error {
			if current == nil {
				return nil
			}
			select {
			case current.records <- m:
				current.sent.Add(ctx, recordBytes(m))
				return nil
			case <-current.ended:
				return current.err
			}
		},
		onPartEnd: func(string, stream.Extent) error {
			if current != nil {
				close(current.records)
				current = nil
			}
			return nil
		},
	})
	if current != nil {
		close(current.records)
	}
	return cmp.Or(err, shrinkTo(0))
}

// mustEndBefore reports whether two parts may not overlap. The requests for files would time out behind large messages. And a room that
// is restored with higher limits than it keeps may take the space of the next one.
func (r *contentRestorer) mustEndBefore(previous, next *RoomReport) bool {
	retention := r.retentionFor(previous.room)
	return previous.Kind != next.Kind || r.backup.retentionToFit(previous.Room, retention) != retention
}

func (r *contentRestorer) startWriter(ctx context.Context, report *RoomReport) *partWriter {
	w := &partWriter{records: make(chan stream.Record), ended: make(chan struct{})}
	w.sent.What = report.partName() + ": sent"
	write := func() error {
		defer longwork.Allow(ctx, streamio.TransferTimeout(report.Bytes))() // for reading them back
		return r.rooms.files.Restore(ctx, report.Room, report.files, w.records)
	}
	if report.Kind == "messages" {
		r.logf("room %s: %s", report.Room, term.Pluralize(report.Count, "message"))
		write = func() error { return r.writeMessages(ctx, report, w.records) }
	}
	go func() {
		defer close(w.ended)
		w.err = write()
		report.Verified = w.err == nil
	}()
	return w
}

func (r *contentRestorer) writeMessages(ctx context.Context, report *RoomReport, messages <-chan stream.Record) error {
	if report.dropStream != nil {
		if err := report.dropStream(ctx, r.rooms.nc, report.Room); err != nil {
			return err
		}
	}
	// An archived room's record may have the size limit of an empty stream. Update it, or later backups would
	// copy that limit and could not be restored.
	retention := r.retentionFor(report.room)
	if err := change.SetReservedBytes(ctx, r.live.Store, report.Room, retention.MaxBytes); err != nil {
		return err
	}
	hidden := report.room.Hidden
	fitting := r.backup.retentionToFit(report.Room, retention)
	room, err := history.BeginRestore(ctx, r.rooms.nc, report.Room, fitting, extendPastDeleted(report.extent, hidden), r.rooms.view.Level())
	if err != nil {
		return err
	}
	defer room.Abandon()
	var bytes int64
	for m := range messages {
		bytes += recordBytes(m)
		if hidden.Has(m.Revision) {
			continue
		}
		if err := room.Write(ctx, m); err != nil {
			return err
		}
	}
	defer longwork.Allow(ctx, 2*streamio.TransferTimeout(bytes))() // for its replicas, and for reading it back
	if err := room.Finish(ctx); err != nil || fitting == retention {
		return err
	}
	return history.Ensure(ctx, r.rooms.nc, report.Room, retention, hidden, r.rooms.view.Level())
}

// retentionToFit raises retention so that it fits all of a room's messages in the backup. Otherwise the stream would drop messages
// while it is filled, and the restore could not verify what it has written. The limits may have been lowered since the backup, or the
// stream may have had higher limits than the room's record, for example after an increase that not all nodes confirmed.
func (r *Restorable) retentionToFit(id bus.RoomID, retention bus.Retention) bus.Retention {
	i := slices.IndexFunc(r.rooms, func(c *RoomContents) bool { return c.Room == id })
	if i < 0 {
		return retention
	}
	contents := r.rooms[i]
	if contents.streamBytes >= retention.WithDefaults().MaxBytes {
		retention.MaxBytes = contents.streamBytes + 1<<20 // with space for messages that arrive before the others are read back
	}
	if retention.MaxMessages != 0 && contents.Messages > uint64(retention.MaxMessages) {
		retention.MaxMessages = 0
	}
	return retention
}
