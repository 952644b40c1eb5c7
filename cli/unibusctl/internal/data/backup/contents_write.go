package backup

import (
	"cmp"
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/rescue"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/room/history"
	"unibus.internal/internal/wording"
)

// maxConcurrentRestores is the number of rooms that a restore works on at once. It uploads one room while the earlier
// ones wait for their replicas and are read back.
const maxConcurrentRestores = 8

// partWriter restores one part of the backup in its own goroutine.
type partWriter struct {
	records chan stream.Record
	sent    longwork.Counter
	ended   chan struct{}
	err     error // set before ended is closed
}

// write restores the messages and files that plan marked with ActionWrite. It reads the backup once, and feeds each
// part to its own goroutine, so that earlier parts can finish while the next is read.
func (r *contentRestorer) write(ctx context.Context) error {
	writes := map[string]*RoomReport{}
	for _, report := range r.reports {
		if report.Action == ActionWrite {
			writes[report.partName()] = report
		}
	}
	if len(writes) == 0 {
		return nil
	}

	writers := &partWriters{restorer: r}
	scanErr := r.backup.scanRooms(lineHandler{
		onPartBegin: func(part rescue.Part) error {
			if report := writes[part.Name]; report != nil {
				return writers.beginPart(ctx, report)
			}
			return nil
		},
		onRecord:  func(_ string, m stream.Record) error { return writers.send(ctx, m) },
		onPartEnd: func(string, stream.Extent) error { writers.endPart(); return nil },
	})

	writers.endPart() // if the scan failed within a part, this lets that part's writer finish
	writeErr := writers.waitUntilAtMost(0)
	if err := cmp.Or(scanErr, writeErr); err != nil {
		return err
	}

	for _, report := range r.reports {
		if report.Action == ActionWrite && report.Reason != "" {
			r.logf("room %s: %s. To read them, use `unibusctl backup extract`", report.Room, report.Reason)
		}
	}
	return nil
}

// partWriters passes the records of one part after another to their writers, and limits how many of those run at once.
type partWriters struct {
	restorer *contentRestorer
	previous *RoomReport   // of the part that began last
	current  *partWriter   // nil outside a part that is written
	running  []*partWriter // oldest first
}

// beginPart starts the writer of report's part, once there is room for it. It returns any error of the writers that it
// has waited for.
func (w *partWriters) beginPart(ctx context.Context, report *RoomReport) error {
	maxRunning := maxConcurrentRestores - 1
	if w.previous != nil && w.restorer.mustRunSequentially(w.previous, report) {
		maxRunning = 0
	}
	if err := w.waitUntilAtMost(maxRunning); err != nil {
		return err
	}

	w.previous = report
	w.current = w.restorer.startWriter(ctx, report)
	w.running = append(w.running, w.current)
	return nil
}

// send passes a record to the current part's writer, if there is one. If that has ended, it returns its error.
func (w *partWriters) send(ctx context.Context, m stream.Record) error {
	if w.current == nil {
		return nil
	}
	select {
	case w.current.records <- m:
		w.current.sent.Add(ctx, recordBytes(m))
		return nil
	case <-w.current.ended:
		return w.current.err
	}
}

// endPart tells the current part's writer, if there is one, that no more records follow.
func (w *partWriters) endPart() {
	if w.current != nil {
		close(w.current.records)
		w.current = nil
	}
}

// waitUntilAtMost waits for the oldest writers until only count are left, and returns their first error.
func (w *partWriters) waitUntilAtMost(count int) (err error) {
	for len(w.running) > count {
		oldest := w.running[0]
		w.running = w.running[1:]
		<-oldest.ended
		err = cmp.Or(err, oldest.err)
	}
	return err
}

// mustRunSequentially reports whether previous must be finished before next starts. Requests for files would time out
// behind large messages. And a room that is restored with temporarily raised limits may take the space that the next
// one needs.
func (r *contentRestorer) mustRunSequentially(previous, next *RoomReport) bool {
	retention := r.retentionFor(previous.room)
	return previous.Kind != next.Kind || r.backup.retentionToFit(previous.Room, retention) != retention
}

// startWriter starts a goroutine that restores one part of the backup, which is either the messages or the files of a
// room. The caller sends the part's records to the returned writer's records channel, and then closes it.
func (r *contentRestorer) startWriter(ctx context.Context, report *RoomReport) *partWriter {
	w := &partWriter{records: make(chan stream.Record), ended: make(chan struct{})}
	w.sent.What = report.partName() + ": sent" // the label for progress reports

	// Restore files, unless the part contains messages.
	write := func() error {
		defer longwork.Allow(ctx, streamio.TransferTimeout(report.Bytes))() // time to read the files back
		return r.rooms.files.Restore(ctx, report.Room, report.files, w.records)
	}
	if report.Kind == "messages" {
		r.logf("room %s: %s", report.Room, wording.Pluralize(report.Count, "message"))
		write = func() error { return r.writeMessages(ctx, report, w.records) }
	}

	go func() {
		defer close(w.ended)
		w.err = write()
		report.Verified = w.err == nil
	}()
	return w
}

// writeMessages creates a room's stream and fills it with messages from the backup, except those that users have
// deleted. It leaves the number of messages that the room keeps in report.Count.
func (r *contentRestorer) writeMessages(ctx context.Context, report *RoomReport, messages <-chan stream.Record) error {
	// dropStream is set if the room already has a stream, which is empty or left over from an interrupted restore.
	if report.dropStream != nil {
		if err := report.dropStream(ctx, r.rooms.nc, report.Room); err != nil {
			return err
		}
	}

	retention := r.retentionFor(report.room)

	// An archived room's record says how many bytes its stream reserves. If the stream was shrunk while it was empty,
	// that is too little for the restored messages. Correct it, or later backups would copy that limit and could not be
	// restored.
	if err := change.SetReservedBytes(ctx, r.live.Store, report.Room, retention.MaxBytes); err != nil {
		return err
	}

	now, err := stream.ServerTime(ctx, r.live.Conn)
	if err != nil {
		return err
	}

	// Create the stream, with limits that are high enough for all of the backup's messages.
	hidden := report.room.Hidden // the deleted messages
	level := r.rooms.view.Level()
	raisedRetention := r.backup.retentionToFit(report.Room, retention)
	restore, err := history.BeginRestore(ctx, r.rooms.nc, report.Room, raisedRetention,
		history.ExtentToRestore(report.extent, hidden, level, now), level)
	if err != nil {
		return err
	}
	defer restore.Abandon()

	var bytes int64      // only for estimating the timeout below, so deleted messages may count too
	var written []uint64 // sequence numbers, ascending
	for m := range messages {
		bytes += recordBytes(m)
		if hidden.Has(m.Revision) { // Revision is the message's sequence number
			continue
		}
		if err := restore.Write(ctx, m); err != nil {
			return err
		}
		written = append(written, m.Revision)
	}

	// Allow time to replicate the stream and to read it back. Then apply the room's real limits, if they are lower.
	defer longwork.Allow(ctx, 2*streamio.TransferTimeout(bytes))()
	if err := restore.Finish(ctx); err != nil {
		return err
	}
	if raisedRetention != retention {
		if err := history.Ensure(ctx, r.rooms.nc, report.Room, retention, hidden, level); err != nil {
			return err
		}
	}
	return r.subtractDropped(ctx, report, written)
}

// subtractDropped corrects report for the messages that the room's limits on age, count and size have dropped. written
// has the sequence numbers of the restored messages.
func (r *contentRestorer) subtractDropped(ctx context.Context, report *RoomReport, written []uint64) error {
	var firstSeq uint64
	err := retryDuringElection(ctx, func(ctx context.Context) error {
		s, err := stream.Find(ctx, stream.JetStream(r.rooms.nc), protocol.RoomStream(report.Room))
		if err != nil {
			return err
		}
		firstSeq = s.CachedInfo().State.FirstSeq
		return nil
	})
	if err != nil {
		return bus.E(bus.Unavailable, "the messages of room %s are restored, but cannot be counted: %w", report.Room, err).
			WithHint("repeat the command to continue")
	}

	// The limits drop the oldest messages. The stream's own count won't do, because it may include new ones by now.
	if dropped, _ := slices.BinarySearch(written, firstSeq); dropped > 0 {
		report.Count -= uint64(dropped)
		report.Reason = "its retention limits have dropped " + wording.Pluralize(dropped, "older message")
	}
	return nil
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
		retention.MaxMessages = 0 // no limit
	}
	return retention
}
