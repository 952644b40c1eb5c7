// Package journal keeps a copy of the audit in a file that proves itself: see bus/audit.
//
// Whatever ends the program, the next one goes on where it stopped. A file that ends within a
// message is cut behind the last whole one. If somebody has rotated the file away, a new one
// begins with the next message. So the files in their order have each message once.
//
// The cursor passes no message without a warning. If the cluster has another audit log than before,
// as after a restore, the export starts again with the first message of that one.
package journal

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
	"unibus.internal/cli/unibusctl/term"
)

// Source returns messages of the audit after a sequence: audit.Blocks, or the API.
type Source func(ctx context.Context, after uint64) (bus.AuditBlocks, error)

// Journal is an open file of the audit. Only one program at a time has it.
type Journal struct {
	path string
	file *os.File
	out  io.Writer // instead of a file

	place, sums *os.File // the cursor, for when nothing else here has it; either may be nil

	last    uint64    // sequence of the newest message that is written
	lastSum string    // its fingerprint; empty if only an earlier release has seen it
	lastAt  time.Time // when it was written, or later

	restarted bool              // the audit log was replaced during this run
	announce  bool              // the next lines begin with audit.RestartLine
	resumed   uint64            // last, when this run began or passed a gap
	chains    map[string]uint64 // sequence of the newest block of each writer since then
}

// Open opens or makes a file, and waits for another program that writes it.
func Open(ctx context.Context, c *term.Console, path string) (*Journal, error) {
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() { // its cursor would be a new file in /dev
		return nil, bus.E(bus.Invalid, "%s is not a regular file", path).WithHint("for stdout: unibusctl audit export -")
	}
	j := &Journal{path: path}
	err := j.lockCursor(ctx, c, path+placeSuffix)
	if err != nil {
		return nil, err
	}
	if err := j.resume(c.WarnAlways); err != nil {
		j.Close()
		return nil, notWritten(path, err)
	}
	j.resumed = j.last
	return j, nil
}

// OpenStream returns a Journal that writes to out. Without the path of a cursor it begins with the
// oldest message, and creates no file. After a kill the last messages may come again.
func OpenStream(ctx context.Context, c *term.Console, out io.Writer, cursor string) (*Journal, error) {
	j := &Journal{path: "stdout", out: out}
	if cursor != "" {
		if err := j.lockCursor(ctx, c, cursor); err != nil {
			return nil, err
		}
	}
	j.resumed = j.last
	return j, nil
}

// lockCursor waits until no other program has the cursor, and reads it.
func (j *Journal) lockCursor(ctx context.Context, c *term.Console, name string) (err error) {
	if j.place, err = os.OpenFile(name, os.O_RDWR|os.O_CREATE, 0o600); err != nil { //nolint:gosec // named by the operator
		return notWritten(j.path, err)
	}
	locked := make(chan error, 1)
	go func() { locked <- term.Lock(j.place) }()
	for told := false; ; {
		select {
		case err = <-locked:
			if err == nil {
				err = j.loadCursor()
			}
			if err != nil {
				j.Close()
				return notWritten(j.path, err)
			}
			return nil
		case <-ctx.Done():
			return ctx.Err() // the process ends, and with it the lock
		case <-time.After(time.Second):
			if !told {
				c.Say("another program writes %s: this one goes on when that ends", j.path)
				told = true
			}
		}
	}
}

func notWritten(path string, err error) error {
	return bus.E(bus.Invalid, "%s cannot be written: %w", path, err)
}

// Close ends the writing. The file is whole.
func (j *Journal) Close() {
	for _, f := range []*os.File{j.file, j.sums, j.place} {
		if f != nil {
			_ = f.Close()
		}
	}
}

// reopen opens the file under the path, unless it is the one that is open.
func (j *Journal) reopen() error {
	if j.file != nil {
		here, err := os.Stat(j.path)
		open, err2 := j.file.Stat()
		if err == nil && err2 == nil && os.SameFile(here, open) {
			return nil
		}
		_ = j.file.Close() // it was synced
	}
	var err error
	j.file, err = os.OpenFile(j.path, os.O_RDWR|os.O_APPEND|os.O_CREATE, 0o640) //nolint:gosec // log collectors read it as members of a group
	return err
}

// write adds messages to the file, all of them or none.
func (j *Journal) write(blocks []bus.AuditBlock) error {
	var lines []byte
	if j.announce {
		lines = []byte(audit.RestartLine)
	}
	for _, b := range blocks {
		lines = append(lines, audit.Lines(b)...)
	}
	if j.out != nil {
		if _, err := j.out.Write(lines); err != nil { // a second attempt would follow half a line
			return notWritten(j.path, err)
		}
	} else if err := j.appendToFile(lines); err != nil {
		return bus.E(bus.Unavailable, "%s cannot be written: %w", j.path, err).WithHint("df -h %s", filepath.Dir(j.path))
	}
	j.last, j.lastSum, j.lastAt, j.announce = blocks[len(blocks)-1].Seq, fingerprint(lines), time.Now(), false
	if err := j.saveCursor(); err != nil {
		return bus.E(bus.Unavailable, "%s cannot be written: %w", j.place.Name(), err).WithHint("df -h %s", filepath.Dir(j.place.Name()))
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
	// lookEvery is the time between two questions for new messages, and againEvery that after
	// a fault.
	lookEvery, againEvery = time.Second, 5 * time.Second
	answerWithin          = term.ReadWithin
)

// Follow writes what the audit has, and then what comes. If once is set, it ends with the last
// message that there is, and with Conflict if it has found another audit log than before. It goes on
// after faults, and tells each of them once.
func (j *Journal) Follow(ctx context.Context, c *term.Console, ask Source, once bool) error {
	for told := ""; ; {
		more, err := j.step(ctx, c, ask)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil && (once || bus.CodeOf(err) != bus.Unavailable && bus.CodeOf(err) != bus.Conflict):
			return err
		case err != nil:
			if err.Error() != told {
				told = err.Error()
				c.Warn(err)
			}
			if stream.Pause(ctx, againEvery) != nil {
				return ctx.Err()
			}
			continue
		}
		told = ""
		if more {
			continue
		}
		if once && j.restarted {
			return bus.E(bus.Conflict, "the cluster has lost the audit log that was exported so far; %s now has the new one too", j.path).
				WithHint("unibusctl audit list --action cluster.restore; the next run goes on as usual")
		}
		if once {
			return nil
		}
		if stream.Pause(ctx, lookEvery) != nil {
			return ctx.Err()
		}
	}
}

// step writes the next messages, and reports whether more may follow.
func (j *Journal) step(ctx context.Context, c *term.Console, ask Source) (more bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*answerWithin)
	defer cancel()
	answer, err := ask(ctx, j.last)
	if err != nil || answer.Last >= j.last && len(answer.Blocks) == 0 {
		return false, err
	}
	if j.last > 0 {
		// This comes second: if the audit log is still the same, it was when the messages were read.
		check, err := ask(ctx, j.checkFrom(answer))
		switch {
		case err != nil:
			return false, err
		case j.replaced(check):
			c.WarnAlways("the audit log is not the one that %s has up to sequence %d, as after a restore. "+
				"What came after that is lost; the export starts again with the oldest entry of the new one", j.path, j.last)
			j.last, j.lastSum, j.resumed, j.chains, j.restarted, j.announce = 0, "", 0, nil, true, true
			return true, nil
		case min(answer.Last, check.Last) < j.last:
			return false, bus.E(bus.Conflict, "the audit log ends with sequence %d, and %s goes on until %d: the cluster has lost a part of its audit log, "+
				"or a node lags. The export goes on when newer entries show which", answer.Last, j.path, j.last).WithHint("unibusctl audit verify")
		case check.First > j.last+1 && answer.Blocks[0].Seq > j.last+1:
			c.WarnAlways("the audit log has dropped what came after sequence %d: %s has a gap before %d", j.last, j.path, answer.Blocks[0].Seq)
			j.resumed = answer.Blocks[0].Seq
		}
	} else {
		j.resumed = answer.Blocks[0].Seq
	}
	if err := j.write(answer.Blocks); err != nil {
		return false, err
	}
	j.followChains(c, answer.Blocks)
	return true, nil
}

// checkFrom returns the sequence after which the last written message is, or else the newest ones.
// Write probes take sequences too, so these are several.
func (j *Journal) checkFrom(answer bus.AuditBlocks) uint64 {
	const newest = 16
	if answer.Last < j.last {
		return answer.Last - min(answer.Last, newest)
	}
	return j.last - 1
}

// clockTolerance is more than the clocks of a node and its clients may differ.
const clockTolerance = 10 * time.Second

// replaced reports whether the audit log has other messages than those that were written. A shorter
// one alone does not prove that, because a server that lags gives the same answer.
func (j *Journal) replaced(check bus.AuditBlocks) bool {
	found := false
	for _, b := range check.Blocks {
		switch {
		case b.Seq > j.last:
		case b.Seq == j.last && j.lastSum != "":
			return fingerprint(audit.Lines(b)) != j.lastSum
		case headOf(b).At.After(j.lastAt.Add(clockTolerance)): // it was made after we had passed its number
			return true
		case b.Seq == j.last:
			found = true
		}
	}
	return !found && check.First <= j.last && j.last <= check.Last
}

// followChains warns of blocks that the answering server has left out, as one with a damaged disk does.
// A gap in the sequences says nothing, but each block names its predecessor.
func (j *Journal) followChains(c *term.Console, blocks []bus.AuditBlock) {
	if j.chains == nil {
		j.chains = map[string]uint64{}
	}
	for _, b := range blocks {
		head := headOf(b)
		if head.PrevSeq > max(j.chains[b.Subject], j.resumed) {
			c.WarnAlways("the cluster did not deliver sequence %d of the audit log: %s has a gap before %d. unibusctl cluster check --deep",
				head.PrevSeq, j.path, b.Seq)
		}
		j.chains[b.Subject] = b.Seq
	}
}

// blockHead is the zero value for a message that is no block.
type blockHead struct {
	At      time.Time `json:"at"`
	PrevSeq uint64    `json:"prev_seq"`
}

func headOf(b bus.AuditBlock) (head blockHead) {
	line, _, _ := bytes.Cut(b.Data, []byte("\n"))
	_ = json.Unmarshal(line, &head) // audit verify reports such a message
	return head
}
