// Package auditexport exports the audit log to a file that can be verified offline (see internal/control/audit).
//
// An export saves its position in a cursor file, so the next run can resume even after a crash. That run truncates any
// partly written message. If the output file was rotated, it starts a new file with the next message. Read in order,
// the files therefore contain each message exactly once.
//
// An export never skips a message without a warning. If the cluster's audit log was replaced, for example by a
// restore, the export restarts from the first message of the new log.
package auditexport

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/tick"
)

// Source fetches the audit log messages that follow the given sequence number. It is either audit.Blocks or a request to the
// HTTP API.
type Source func(ctx context.Context, after uint64) (bus.AuditBlocks, error)

// Exporter is an open audit log export. A file lock ensures that only one process writes it at a time.
type Exporter struct {
	path string
	file *os.File
	out  io.Writer // if set, output goes here instead of to file

	cursorFile, fingerprintFile *os.File // the persisted cursor; either file may be nil

	lastSeq         uint64    // sequence of the newest message that has been written
	lastFingerprint string    // fingerprint of that message; empty if an earlier release exported it
	lastWrittenAt   time.Time // upper bound on when that message was written

	sawLogReplaced   bool              // the audit log was replaced during this run
	needsRestartLine bool              // the next lines begin with audit.RestartLine
	gapCheckFromSeq  uint64            // value of lastSeq at the start of this run, or after the latest gap
	lastSeqByWriter  map[string]uint64 // sequence of each audit writer's newest block since gapCheckFromSeq
}

// Open opens or creates an export file. It blocks while another process is writing the file.
func Open(ctx context.Context, c dialog.Reporter, path string) (*Exporter, error) {
	// Reject a device such as /dev/stdout, because the file with the export's position would be created next to it, in
	// /dev.
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		return nil, bus.E(bus.Invalid, "%s is not a regular file", path).WithHint("for stdout: unibusctl audit export -")
	}

	e := &Exporter{path: path}
	err := e.lockCursor(ctx, c, path+cursorSuffix)
	if err != nil {
		return nil, err
	}
	if err := e.resume(c.WarnAlways); err != nil {
		e.Close()
		return nil, writeError(path, err)
	}

	e.gapCheckFromSeq = e.lastSeq
	return e, nil
}

// OpenStream returns an Exporter that writes to out and keeps its position in the file named cursor. If cursor is
// empty, it starts at the oldest message and creates no file. After a crash, the last messages may be repeated.
func OpenStream(ctx context.Context, c dialog.Reporter, out io.Writer, cursor string) (*Exporter, error) {
	e := &Exporter{path: "stdout", out: out}
	if cursor != "" {
		if err := e.lockCursor(ctx, c, cursor); err != nil {
			return nil, err
		}
	}
	e.gapCheckFromSeq = e.lastSeq
	return e, nil
}

// lockCursor opens the named cursor file, waits for an exclusive lock on it, and loads the cursor. It tells the user if
// it has to wait.
func (e *Exporter) lockCursor(ctx context.Context, c dialog.Reporter, name string) (err error) {
	if e.cursorFile, err = os.OpenFile(name, os.O_RDWR|os.O_CREATE, 0o600); err != nil {
		return writeError(e.path, err)
	}

	// LockFile can't be canceled, so call it in a goroutine.
	locked := make(chan error, 1)
	go func() { locked <- localfile.Lock(e.cursorFile) }()
	slowNotice := time.After(time.Second)
	for {
		select {
		case <-slowNotice:
			c.Infof("another process is writing to %s: this export will continue when that process exits", e.path)
		case <-ctx.Done():
			return ctx.Err() // the process is about to exit, which releases the lock
		case err := <-locked:
			if err != nil {
				return e.closeAfter(err)
			}
			if err := e.loadCursor(); err != nil {
				return e.closeAfter(err)
			}
			return nil
		}
	}
}

// closeAfter closes the export, which has failed with err, and returns the error to report.
func (e *Exporter) closeAfter(err error) error {
	e.Close()
	return writeError(e.path, err)
}

func writeError(path string, err error) error {
	return bus.E(bus.Invalid, "export file %s cannot be written: %w", path, err)
}

// Close closes the export and cursor files. No partial message is left behind.
func (e *Exporter) Close() {
	for _, f := range []*os.File{e.file, e.fingerprintFile, e.cursorFile} {
		if f != nil {
			_ = f.Close()
		}
	}
}

// reopen opens the file at e.path, unless that file is already open. This follows log rotation.
func (e *Exporter) reopen() error {
	if e.file != nil {
		onDisk, err := os.Stat(e.path)
		opened, openErr := e.file.Stat()
		if err == nil && openErr == nil && os.SameFile(onDisk, opened) {
			return nil
		}
		_ = e.file.Close() // its data was already synced
	}

	var err error
	e.file, err = os.OpenFile(e.path, os.O_RDWR|os.O_APPEND|os.O_CREATE, 0o640)
	return err
}

// write appends audit messages to the export, and advances the cursor. In an export file, it writes either all of them
// or none.
func (e *Exporter) write(blocks []bus.AuditBlock) error {
	var lines []byte
	if e.needsRestartLine {
		lines = []byte(audit.RestartLine)
	}
	for _, b := range blocks {
		lines = append(lines, audit.ExportLines(b)...)
	}

	if e.out != nil {
		if _, err := e.out.Write(lines); err != nil { // not retryable, because half a line may have been written
			return writeError(e.path, err)
		}
	} else if err := e.appendToFile(lines); err != nil {
		return bus.E(bus.Unavailable, "export file %s cannot be written: %w", e.path, err).WithHint("df -h %s", filepath.Dir(e.path))
	}

	e.lastSeq = blocks[len(blocks)-1].Seq
	e.lastFingerprint = fingerprint(lines) // covers only the last message
	e.lastWrittenAt = time.Now()
	e.needsRestartLine = false
	if err := e.saveCursor(); err != nil {
		return bus.E(bus.Unavailable, "the export's progress file %s cannot be written: %w", e.cursorFile.Name(), err).WithHint("df -h %s",
			filepath.Dir(e.cursorFile.Name()))
	}
	return nil
}

// appendToFile appends lines to the export file and syncs it. If that fails, for example on a full disk, it removes
// whatever part was written.
func (e *Exporter) appendToFile(lines []byte) error {
	if err := e.reopen(); err != nil {
		return err
	}
	info, err := e.file.Stat()
	if err != nil {
		return err
	}

	// Start on a new line, in case someone else has appended text without a final newline.
	if last := make([]byte, 1); info.Size() > 0 {
		if _, err := e.file.ReadAt(last, info.Size()-1); err == nil && last[0] != '\n' {
			lines = append([]byte("\n"), lines...)
		}
	}

	if _, err := e.file.Write(lines); err != nil {
		return errors.Join(err, e.file.Truncate(info.Size()))
	}
	if err := e.file.Sync(); err != nil {
		return errors.Join(err, e.file.Truncate(info.Size()))
	}
	return nil
}

const (
	// pollInterval is the time between polls for new messages, and retryInterval the delay after an error.
	pollInterval, retryInterval = time.Second, 5 * time.Second
	requestTimeout              = dialog.ReadTimeout
)

// Follow exports the existing audit log and then polls for new messages, until ctx is canceled. It retries after
// temporary errors, and logs each one once. If once is set, it instead returns at the first error or after the last
// existing message, with a bus.Conflict error if the audit log was replaced.
func (e *Exporter) Follow(ctx context.Context, c dialog.Reporter, fetch Source, once bool) error {
	for lastWarning := ""; ; {
		more, err := e.exportBatch(ctx, c, fetch)
		mayRetry := !once && (bus.CodeOf(err) == bus.Unavailable || bus.CodeOf(err) == bus.Conflict)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil && !mayRetry:
			return err
		case err != nil:
			if err.Error() != lastWarning {
				lastWarning = err.Error()
				c.Warn(err)
			}
			if tick.Pause(ctx, retryInterval) != nil {
				return ctx.Err()
			}
			continue
		}

		lastWarning = ""
		if more {
			continue
		}

		// The export has caught up.
		if once && e.sawLogReplaced {
			return bus.E(bus.Conflict, "the cluster's audit log was replaced since the last export; entries from the new log were appended to %s",
				e.path).
				WithHint("unibusctl audit list --action cluster.restore; the next run continues normally")
		}
		if once {
			return nil
		}
		if tick.Pause(ctx, pollInterval) != nil {
			return ctx.Err()
		}
	}
}

// exportBatch fetches the audit log's next messages (blocks) after e.lastSeq, and appends them to the export. It
// reports whether more may follow. It warns about gaps, and starts again from the beginning if the cluster's audit log
// was replaced.
func (e *Exporter) exportBatch(ctx context.Context, c dialog.Reporter, fetch Source) (more bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*requestTimeout)
	defer cancel()

	batch, err := fetch(ctx, e.lastSeq)

	// Stop on an error, or if there is nothing new. batch.Last is the newest sequence of the whole log. So an empty
	// batch gets past this point only if the log is shorter than the export, and the second or third case below then
	// returns.
	if err != nil || (batch.Last >= e.lastSeq && len(batch.Blocks) == 0) {
		return false, err
	}

	// Unless this is the very first batch, make sure that it continues the export.
	if e.lastSeq > 0 {
		// Fetch the part of the log that was exported last, to see whether it is still the same log. Do this after
		// fetching the batch: if the log hasn't been replaced by now, the batch is from the same log.
		overlap, err := fetch(ctx, e.overlapStartSeq(batch))
		switch {
		case err != nil:
			return false, err
		case e.wasLogReplaced(overlap): // start over with the new log
			c.WarnAlways("the cluster's audit log was replaced (such as after a restore). %s contains the old log up to sequence %d. "+
				"The export starts again with the oldest entry of the new log, which repeats the entries that a restore brings back", e.path, e.lastSeq)
			e.lastSeq = 0
			e.lastFingerprint = ""
			e.gapCheckFromSeq = 0
			e.lastSeqByWriter = nil
			e.sawLogReplaced = true   // for the result of this run
			e.needsRestartLine = true // to mark the break in the export file
			return true, nil
		case min(batch.Last, overlap.Last) < e.lastSeq: // the same log, but shorter than the export
			return false, bus.E(bus.Conflict,
				"the audit log ends with sequence %d, but export file %s already goes up to %d. Either the cluster has lost a part of its audit log, or "+
					"a node is lagging. The export will continue once newer entries are available", batch.Last, e.path, e.lastSeq).
				WithHint("unibusctl audit verify")
		case overlap.First > e.lastSeq+1 && batch.Blocks[0].Seq > e.lastSeq+1: // the log has already dropped the entries that come next
			c.WarnAlways("audit entries after sequence %d were dropped before they could be exported, so file %s has a gap before %d", e.lastSeq,
				e.path, batch.Blocks[0].Seq)
			e.gapCheckFromSeq = batch.Blocks[0].Seq // don't report this gap a second time
		}
	} else {
		e.gapCheckFromSeq = batch.Blocks[0].Seq // entries from before the export began aren't a gap
	}

	if err := e.write(batch.Blocks); err != nil {
		return false, err
	}
	e.warnOfChainGaps(c, batch.Blocks)
	return true, nil
}

// overlapStartSeq returns the sequence after which to fetch the audit log, in order to compare it with what was already
// exported. Normally that fetches the last exported message again.
func (e *Exporter) overlapStartSeq(batch bus.AuditBlocks) uint64 {
	const lookBack = 16

	// The whole log now ends (batch.Last) before that message, so look at the log's newest messages instead. Go back
	// several sequences, because the very last ones may be test writes by health checks and not audit entries.
	if batch.Last < e.lastSeq {
		return batch.Last - min(batch.Last, lookBack)
	}
	return e.lastSeq - 1
}

// clockTolerance is an upper bound on the clock skew between a node and its clients.
const clockTolerance = 10 * time.Second

// wasLogReplaced reports whether the cluster's audit log is a different one from the log that was exported, as after a
// restore. overlap has the log's messages from around e.lastSeq, the last exported sequence. Any of three signs shows a
// replacement:
//   - The message at e.lastSeq has other content than the exported one.
//   - A message at or before e.lastSeq was written after the export had passed it.
//   - The log spans e.lastSeq, but has no message there.
//
// A shorter log is no such sign, because a lagging replica looks the same.
func (e *Exporter) wasLogReplaced(overlap bus.AuditBlocks) bool {
	hasMessageAtLastSeq := false
	for _, b := range overlap.Blocks {
		switch {
		case b.Seq > e.lastSeq: // not exported yet, so there is nothing to compare
		// The first sign settles the matter either way. But it needs a fingerprint, which exports by earlier releases
		// didn't save.
		case b.Seq == e.lastSeq && e.lastFingerprint != "":
			return fingerprint(audit.ExportLines(b)) != e.lastFingerprint
		// The second sign.
		case parseBlockHeader(b).At.After(e.lastWrittenAt.Add(clockTolerance)):
			return true
		case b.Seq == e.lastSeq: // no fingerprint to compare, but the message exists and its time is plausible
			hasMessageAtLastSeq = true
		}
	}

	// The third sign.
	return !hasMessageAtLastSeq && overlap.First <= e.lastSeq && e.lastSeq <= overlap.Last
}

// warnOfChainGaps warns if the responding server omitted audit blocks, for example because its disk is corrupt. Gaps in
// sequence numbers are normal, so it checks each block's link to its predecessor instead.
func (e *Exporter) warnOfChainGaps(c dialog.Reporter, blocks []bus.AuditBlock) {
	if e.lastSeqByWriter == nil {
		e.lastSeqByWriter = map[string]uint64{}
	}

	for _, b := range blocks {
		header := parseBlockHeader(b)

		// Each audit writer has its own chain. A block's predecessor must be the last block exported from that writer,
		// or date from before this run of the export began. Anything newer was skipped.
		if header.PrevSeq > max(e.lastSeqByWriter[b.Subject], e.gapCheckFromSeq) {
			c.WarnAlways("the cluster did not deliver sequence %d of the audit log, so export file %s has a gap before %d. Check the replicas with: "+
				"unibusctl cluster check --deep",
				header.PrevSeq, e.path, b.Seq)
		}
		e.lastSeqByWriter[b.Subject] = b.Seq
	}
}

// blockHeader is the first line of an audit block. It is zero for a message that is not a block.
type blockHeader struct {
	At      time.Time `json:"at"`
	PrevSeq uint64    `json:"prev_seq"`
}

func parseBlockHeader(b bus.AuditBlock) (head blockHeader) {
	line, _, _ := bytes.Cut(b.Data, []byte("\n"))
	_ = json.Unmarshal(line, &head) // `audit verify` reports a malformed header
	return head
}
