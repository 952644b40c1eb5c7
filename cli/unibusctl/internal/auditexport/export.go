// Package auditexport exports the audit log to a file that can be verified offline (see bus/audit).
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
	"unibus.internal/bus/audit"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/term"
)

// Source fetches the audit log messages that follow the given sequence number. It is either audit.Blocks or a request to the
// HTTP API.
type Source func(ctx context.Context, after uint64) (bus.AuditBlocks, error)

// Journal is an open audit log export. A file lock ensures that only one process writes it at a time.
type Journal struct {
	path string
	file *os.File
	out  io.Writer // if set, output goes here instead of to file

	cursorFile, fingerprintFile *os.File // the persisted cursor; either file may be nil

	lastSeq         uint64    // sequence of the newest message that is written
	lastFingerprint string    // fingerprint of that message; empty if an earlier release exported it
	lastWrittenAt   time.Time // upper bound on when that message was written

	restarted        bool              // the audit log was replaced during this run
	needsRestartLine bool              // the next lines begin with audit.RestartLine
	resumedAtSeq     uint64            // value of lastSeq at the start of this run, or after the latest gap
	lastSeqByWriter  map[string]uint64 // sequence of each audit writer's newest block since resumedAtSeq
}

// Open opens or creates an export file. It blocks while another process is writing the file.
func Open(ctx context.Context, c *term.Console, path string) (*Journal, error) {
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() { // its cursor would be a new file in /dev
		return nil, bus.E(bus.Invalid, "%s is not a regular file", path).WithHint("for stdout: unibusctl audit export -")
	}
	j := &Journal{path: path}
	err := j.lockCursor(ctx, c, path+cursorSuffix)
	if err != nil {
		return nil, err
	}
	if err := j.resume(c.WarnAlways); err != nil {
		j.Close()
		return nil, writeError(path, err)
	}
	j.resumedAtSeq = j.lastSeq
	return j, nil
}

// OpenStream returns a Journal that writes to out and keeps its position in the file named cursor. If cursor is empty, it
// starts at the oldest message and creates no file. After a crash, the last messages may be repeated.
func OpenStream(ctx context.Context, c *term.Console, out io.Writer, cursor string) (*Journal, error) {
	j := &Journal{path: "stdout", out: out}
	if cursor != "" {
		if err := j.lockCursor(ctx, c, cursor); err != nil {
			return nil, err
		}
	}
	j.resumedAtSeq = j.lastSeq
	return j, nil
}

// lockCursor waits for an exclusive lock on the cursor file, and loads the cursor.
func (j *Journal) lockCursor(ctx context.Context, c *term.Console, name string) (err error) {
	if j.cursorFile, err = os.OpenFile(name, os.O_RDWR|os.O_CREATE, 0o600); err != nil {
		return writeError(j.path, err)
	}
	locked := make(chan error, 1)
	go func() { locked <- term.LockFile(j.cursorFile) }()
	for notified := false; ; {
		select {
		case err = <-locked:
			if err == nil {
				err = j.loadCursor()
			}
			if err != nil {
				j.Close()
				return writeError(j.path, err)
			}
			return nil
		case <-ctx.Done():
			return ctx.Err() // the process ends, and with it the lock
		case <-time.After(time.Second):
			if !notified {
				c.Infof("another process is writing to %s: this export will continue when that process exits", j.path)
				notified = true
			}
		}
	}
}

func writeError(path string, err error) error {
	return bus.E(bus.Invalid, "export file %s cannot be written: %w", path, err)
}

// Close closes the export and cursor files. No partial message is left behind.
func (j *Journal) Close() {
	for _, f := range []*os.File{j.file, j.fingerprintFile, j.cursorFile} {
		if f != nil {
			_ = f.Close()
		}
	}
}

// reopen opens the file at j.path, unless that file is already open. This follows log rotation.
func (j *Journal) reopen() error {
	if j.file != nil {
		onDisk, err := os.Stat(j.path)
		open, err2 := j.file.Stat()
		if err == nil && err2 == nil && os.SameFile(onDisk, open) {
			return nil
		}
		_ = j.file.Close() // it was synced
	}
	var err error
	j.file, err = os.OpenFile(j.path, os.O_RDWR|os.O_APPEND|os.O_CREATE, 0o640)
	return err
}

// write appends audit messages to the export file. It writes either all of them or none.
func (j *Journal) write(blocks []bus.AuditBlock) error {
	var lines []byte
	if j.needsRestartLine {
		lines = []byte(audit.RestartLine)
	}
	for _, b := range blocks {
		lines = append(lines, audit.ExportLines(b)...)
	}
	if j.out != nil {
		if _, err := j.out.Write(lines); err != nil { // a second attempt would follow half a line
			return writeError(j.path, err)
		}
	} else if err := j.appendToFile(lines); err != nil {
		return bus.E(bus.Unavailable, "export file %s cannot be written: %w", j.path, err).WithHint("df -h %s", filepath.Dir(j.path))
	}
	j.lastSeq = blocks[len(blocks)-1].Seq
	j.lastFingerprint = fingerprint(lines)
	j.lastWrittenAt = time.Now()
	j.needsRestartLine = false
	if err := j.saveCursor(); err != nil {
		return bus.E(bus.Unavailable, "the export's progress file %s cannot be written: %w", j.cursorFile.Name(), err).WithHint("df -h %s",
			filepath.Dir(j.cursorFile.Name()))
	}
	return nil
}

func (j *Journal) appendToFile(lines []byte) error {
	if err := j.reopen(); err != nil {
		return err
	}
	info, err := j.file.Stat()
	if err != nil {
		return err
	}
	if last := make([]byte, 1); info.Size() > 0 { // somebody else's text may lack its line feed
		if _, err := j.file.ReadAt(last, info.Size()-1); err == nil && last[0] != '\n' {
			lines = append([]byte("\n"), lines...)
		}
	}
	if _, err = j.file.Write(lines); err == nil {
		err = j.file.Sync()
	}
	if err != nil { // the disk is full
		return errors.Join(err, j.file.Truncate(info.Size()))
	}
	return nil
}

const (
	// pollInterval is the time between polls for new messages, and retryInterval the delay after an error.
	pollInterval, retryInterval = time.Second, 5 * time.Second
	requestTimeout              = term.ReadTimeout
)

// Follow exports the existing audit log and then polls for new messages. If once is set, it returns after the last existing
// message, with a bus.Conflict error if the audit log was replaced. Otherwise it retries after errors, and logs each error
// once.
func (j *Journal) Follow(ctx context.Context, c *term.Console, fetch Source, once bool) error {
	for lastWarning := ""; ; {
		more, err := j.exportBatch(ctx, c, fetch)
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
			if stream.Pause(ctx, retryInterval) != nil {
				return ctx.Err()
			}
			continue
		}
		lastWarning = ""
		if more {
			continue
		}
		if once && j.restarted {
			return bus.E(bus.Conflict, "the cluster's audit log was replaced since the last export; entries from the new log were appended to %s",
				j.path).
				WithHint("unibusctl audit list --action cluster.restore; the next run continues normally")
		}
		if once {
			return nil
		}
		if stream.Pause(ctx, pollInterval) != nil {
			return ctx.Err()
		}
	}
}

// exportBatch writes the next messages, and reports whether more may follow.
func (j *Journal) exportBatch(ctx context.Context, c *term.Console, fetch Source) (more bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*requestTimeout)
	defer cancel()
	batch, err := fetch(ctx, j.lastSeq)
	if err != nil || (batch.Last >= j.lastSeq && len(batch.Blocks) == 0) {
		return false, err
	}
	if j.lastSeq > 0 {
		// Check after fetching: if the audit log has not been replaced by now, the fetched messages are from the same
		// log.
		check, err := fetch(ctx, j.verifyStartSeq(batch))
		switch {
		case err != nil:
			return false, err
		case j.wasLogReplaced(check):
			c.WarnAlways("the cluster's audit log was replaced (such as after a restore). %s contains the old log up to sequence %d, and "+
				"any later entries in that log are lost. The export starts again with the oldest entry of the new log", j.path, j.lastSeq)
			j.lastSeq = 0
			j.lastFingerprint = ""
			j.resumedAtSeq = 0
			j.lastSeqByWriter = nil
			j.restarted = true
			j.needsRestartLine = true
			return true, nil
		case min(batch.Last, check.Last) < j.lastSeq:
			return false, bus.E(bus.Conflict,
				"the audit log ends with sequence %d, but export file %s already goes up to %d. Either the cluster has lost a part of its audit log, or "+
					"a node is lagging. The export will continue once newer entries are available", batch.Last, j.path, j.lastSeq).
				WithHint("unibusctl audit verify")
		case check.First > j.lastSeq+1 && batch.Blocks[0].Seq > j.lastSeq+1:
			c.WarnAlways("audit entries after sequence %d were dropped before they could be exported, so file %s has a gap before %d", j.lastSeq,
				j.path, batch.Blocks[0].Seq)
			j.resumedAtSeq = batch.Blocks[0].Seq
		}
	} else {
		j.resumedAtSeq = batch.Blocks[0].Seq
	}
	if err := j.write(batch.Blocks); err != nil {
		return false, err
	}
	j.warnOfChainGaps(c, batch.Blocks)
	return true, nil
}

// verifyStartSeq returns the sequence number after which to fetch in order to re-read the last exported message. If the log is
// now shorter than the export, it selects the log's newest messages instead. It then goes back several sequence numbers,
// because health checks that test writing also use some up.
func (j *Journal) verifyStartSeq(batch bus.AuditBlocks) uint64 {
	const newest = 16
	if batch.Last < j.lastSeq {
		return batch.Last - min(batch.Last, newest)
	}
	return j.lastSeq - 1
}

// clockTolerance is an upper bound on the clock skew between a node and its clients.
const clockTolerance = 10 * time.Second

// wasLogReplaced reports whether the audit log differs from what was exported. A shorter log alone does not prove that,
// because a lagging replica looks the same.
func (j *Journal) wasLogReplaced(check bus.AuditBlocks) bool {
	found := false
	for _, b := range check.Blocks {
		switch {
		case b.Seq > j.lastSeq:
		case b.Seq == j.lastSeq && j.lastFingerprint != "":
			return fingerprint(audit.ExportLines(b)) != j.lastFingerprint
		case parseBlockHeader(b).At.After(j.lastWrittenAt.Add(clockTolerance)): // created after we had exported its sequence number
			return true
		case b.Seq == j.lastSeq:
			found = true
		}
	}
	return !found && check.First <= j.lastSeq && j.lastSeq <= check.Last
}

// warnOfChainGaps warns if the responding server omitted audit blocks, for example because its disk is damaged. Gaps in
// sequence numbers are normal, so it checks each block's link to its predecessor instead.
func (j *Journal) warnOfChainGaps(c *term.Console, blocks []bus.AuditBlock) {
	if j.lastSeqByWriter == nil {
		j.lastSeqByWriter = map[string]uint64{}
	}
	for _, b := range blocks {
		head := parseBlockHeader(b)
		if head.PrevSeq > max(j.lastSeqByWriter[b.Subject], j.resumedAtSeq) {
			c.WarnAlways("the cluster did not deliver sequence %d of the audit log, so export file %s has a gap before %d. Check the replicas with: "+
				"unibusctl cluster check --deep",
				head.PrevSeq, j.path, b.Seq)
		}
		j.lastSeqByWriter[b.Subject] = b.Seq
	}
}

// blockHeader is the first line of an audit block. It is zero for a message that is not a block.
type blockHeader struct {
	At      time.Time `json:"at"`
	PrevSeq uint64    `json:"prev_seq"`
}

func parseBlockHeader(b bus.AuditBlock) (head blockHeader) {
	line, _, _ := bytes.Cut(b.Data, []byte("\n"))
	_ = json.Unmarshal(line, &head) // audit verify reports such a message
	return head
}
