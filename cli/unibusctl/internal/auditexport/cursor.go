package auditexport

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus/audit"
)

// This file keeps the cursor of an export, and finds it again after any interruption.

// File name suffixes of the two files that store an export's cursor. The first file holds only the sequence number, because
// earlier releases and scripts read it. The second holds that message's hash, to distinguish it from a message with the same
// sequence number in the audit log of a restored cluster.
const (
	cursorSuffix      = ".place"
	fingerprintSuffix = ".sum"
)

// fingerprint returns a hash that identifies an exported audit message. It hashes only the last line, which contains the
// timestamp and the position in the hash chain.
func fingerprint(lines []byte) string {
	lines = bytes.TrimSuffix(lines, []byte("\n"))
	sum := sha256.Sum256(lines[bytes.LastIndexByte(lines, '\n')+1:])
	return hex.EncodeToString(sum[:])
}

var fingerprintLinePattern = regexp.MustCompile(`^([0-9]{20}) ([0-9a-f]{64})\n$`)

// loadCursor reads the cursor files. The fingerprint file is used only if it has our format and matches the sequence
// number, because earlier releases advance the cursor without updating the fingerprint.
func (j *Journal) loadCursor() error {
	text, err := io.ReadAll(io.LimitReader(j.cursorFile, 32))
	if err != nil {
		return err
	}
	if number := strings.TrimSpace(string(text)); number != "" {
		if j.lastSeq, err = strconv.ParseUint(number, 10, 64); err != nil {
			return fmt.Errorf("the export's progress file %s contains no sequence number: %w", j.cursorFile.Name(), err)
		}
	}
	info, err := j.cursorFile.Stat()
	if err != nil {
		return err
	}
	j.lastWrittenAt = info.ModTime()
	sums, err := os.OpenFile(j.cursorFile.Name()+fingerprintSuffix, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil // in a directory that we may not write to, the export itself has the fingerprint
	}
	text, err = io.ReadAll(io.LimitReader(sums, 128))
	match := fingerprintLinePattern.FindSubmatch(text)
	if err != nil || (len(text) > 0 && match == nil) {
		return errors.Join(err, sums.Close())
	}
	j.fingerprintFile = sums
	if match != nil && string(match[1]) == fmt.Sprintf("%020d", j.lastSeq) {
		j.lastFingerprint = string(match[2])
	}
	return nil
}

func (j *Journal) saveCursor() error {
	if j.cursorFile == nil {
		return nil
	}
	if j.fingerprintFile != nil {
		if _, err := j.fingerprintFile.WriteAt(fmt.Appendf(nil, "%020d %s\n", j.lastSeq, j.lastFingerprint), 0); err != nil {
			return err
		}
	}
	_, err := j.cursorFile.WriteAt(fmt.Appendf(nil, "%020d\n", j.lastSeq), 0)
	return err
}

// resume determines the last message that the previous run exported. It prefers the end of the export file to the cursor,
// which may lag behind. If the export file is empty, it uses the most recently rotated file.
func (j *Journal) resume(warn func(format string, args ...any)) error {
	end, err := readTail(j.path)
	if err != nil {
		return err
	}
	if end.hasTornWrite(j.lastSeq) {
		if err := os.Truncate(j.path, end.completeSize); err != nil {
			return err
		}
	}
	if end.seq == 0 {
		end = newestRotatedTail(j.path)
		isOtherLog := end.seq == j.lastSeq && j.lastFingerprint != "" && end.fingerprint != j.lastFingerprint
		if end.seq < j.lastSeq || isOtherLog {
			return j.reopen()
		}
		// The rotated file is not behind the cursor, so the last run was writing to it when it was killed.
		if j.lastSeq > 0 && end.hasTornWrite(j.lastSeq) {
			if err := os.Truncate(end.name, end.completeSize); err != nil {
				warn("%s ends partway through a block of entries, which `unibusctl audit verify` will report: %v", end.name, err)
			}
		}
	}
	if end.seq > 0 && (end.seq != j.lastSeq || end.fingerprint != j.lastFingerprint) {
		j.lastSeq = end.seq
		j.lastFingerprint = end.fingerprint
		j.lastWrittenAt = end.modified
		if err := j.saveCursor(); err != nil {
			return err
		}
	}
	return j.reopen()
}

// rotatedSuffix matches what logrotate appends to a name: .1, or -20261224.
var rotatedSuffix = regexp.MustCompile(`^[.-][0-9][0-9._-]*$`)

// newestRotatedTail returns the tail of the most recently written file that logrotate has rotated from path. It modifies
// nothing. It skips files that are unreadable or hold no complete message, such as a hand-made extract.
func newestRotatedTail(path string) (newest fileTail) {
	entries, _ := os.ReadDir(filepath.Dir(path)) // on error, fall back to the cursor
	for _, e := range entries {
		suffix, ours := strings.CutPrefix(e.Name(), filepath.Base(path))
		if !ours || !rotatedSuffix.MatchString(suffix) || !e.Type().IsRegular() {
			continue
		}
		if info, err := e.Info(); err != nil || info.ModTime().Before(newest.modified) {
			continue
		}
		end, err := readTail(path + suffix)
		isNewer := end.modified.After(newest.modified) || end.seq > newest.seq
		if err == nil && end.seq > 0 && isNewer {
			newest = end
		}
	}
	return newest
}

// maxMessageBytes is an upper bound on the exported size of one message.
const maxMessageBytes = 1 << 20

// fileTail describes the end of an audit export file: its last complete message and any bytes after it.
type fileTail struct {
	name         string
	modified     time.Time
	seq          uint64 // sequence of the last complete message; 0 if there is none
	fingerprint  string // fingerprint of the last complete message
	completeSize int64  // file size up to the end of the last complete message
	trailing     []byte // bytes after the last complete message
}

// readTail reads the end of the named export file. It returns the zero fileTail if the file does not exist.
func readTail(name string) (fileTail, error) {
	info, err := os.Stat(name)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return fileTail{}, nil
	case err != nil:
		return fileTail{}, err
	}
	f, err := os.Open(name)
	if err != nil {
		return fileTail{}, err
	}
	defer f.Close() //nolint:errcheck // only read
	tail := make([]byte, min(info.Size(), 2*maxMessageBytes))
	if _, err := f.ReadAt(tail, info.Size()-int64(len(tail))); err != nil && !errors.Is(err, io.EOF) {
		return fileTail{}, err
	}
	seq, more := audit.LastCompleteMessage(tail)
	cut := len(tail) - more
	return fileTail{name, info.ModTime(), seq, fingerprint(tail[:cut]), info.Size() - int64(more), tail[cut:]}, nil
}

// hasTornWrite reports whether the file ends with a partial message left by a killed run, which the next run will
// rewrite. Any other trailing data was written by someone else and must be kept. cursor is the last sequence known to
// be written.
func (f fileTail) hasTornWrite(cursor uint64) bool {
	if len(f.trailing) == 0 || (f.seq == 0 && f.completeSize > 0) {
		return false
	}
	rest := bytes.TrimRight(f.trailing, "\x00") // a power failure can leave zeros
	rest, restarted := bytes.CutPrefix(rest, []byte(audit.RestartLine))
	const opening = `{"seq":`
	var first uint64
	index := 0
	for line := range bytes.Lines(rest) {
		if !bytes.HasSuffix(line, []byte("\n")) {
			return bytes.HasPrefix(line, []byte(opening)) || strings.HasPrefix(opening, string(line))
		}
		if index == 0 {
			_, _ = fmt.Sscanf(string(line), opening+"%d,", &first) // on error, the prefix check below fails
		}
		// A hand-made extract of entries looks the same, but has sequences that were already exported.
		isNew := first > f.seq
		if f.seq == 0 {
			isNew = first > cursor && (cursor > 0 || !bytes.HasSuffix(rest, []byte("\n")))
		}
		mayFollow := isNew || restarted
		if !mayFollow || !bytes.HasPrefix(line, fmt.Appendf(nil, `%s%d,"index":%d,`, opening, first, index)) {
			return false
		}
		index++
	}
	return true
}
