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

	"unibus.internal/internal/control/audit"
)

// This file stores an export's cursor (its position in the audit log), and recovers it after any interruption.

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

// loadCursor reads the export's position from its cursor files: the last exported sequence and, if available, that
// message's fingerprint.
func (e *Exporter) loadCursor() error {
	text, err := io.ReadAll(io.LimitReader(e.cursorFile, 32))
	if err != nil {
		return err
	}
	if number := strings.TrimSpace(string(text)); number != "" {
		if e.lastSeq, err = strconv.ParseUint(number, 10, 64); err != nil {
			return fmt.Errorf("the export's progress file %s contains no sequence number: %w", e.cursorFile.Name(), err)
		}
	}

	info, err := e.cursorFile.Stat()
	if err != nil {
		return err
	}
	e.lastWrittenAt = info.ModTime()

	// Open the fingerprint file. Leave it alone if it has some other format.
	sumFile, err := os.OpenFile(e.cursorFile.Name()+fingerprintSuffix, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil // the directory may be read-only; the export file has the fingerprint too
	}
	text, err = io.ReadAll(io.LimitReader(sumFile, 128))
	match := fingerprintLinePattern.FindSubmatch(text)
	if err != nil || (len(text) > 0 && match == nil) {
		return errors.Join(err, sumFile.Close())
	}
	e.fingerprintFile = sumFile

	// Earlier releases advance the cursor without updating the fingerprint, so use it only if the sequences match.
	if match != nil && string(match[1]) == fmt.Sprintf("%020d", e.lastSeq) {
		e.lastFingerprint = string(match[2])
	}
	return nil
}

// saveCursor writes the last exported sequence, and a hash of that message (its fingerprint), to the cursor files, if
// there are any. The sequence has a fixed width, so that each write overwrites the previous one completely.
func (e *Exporter) saveCursor() error {
	if e.cursorFile == nil {
		return nil
	}

	if e.fingerprintFile != nil {
		if _, err := e.fingerprintFile.WriteAt(fmt.Appendf(nil, "%020d %s\n", e.lastSeq, e.lastFingerprint), 0); err != nil {
			return err
		}
	}
	_, err := e.cursorFile.WriteAt(fmt.Appendf(nil, "%020d\n", e.lastSeq), 0)
	return err
}

// resume determines the last message that the previous run exported, removes any partly written one, and opens the
// export file. It prefers the end of the export file to the cursor, which may lag behind.
func (e *Exporter) resume(warn func(format string, args ...any)) error {
	tail, err := readTail(e.path)
	if err != nil {
		return err
	}
	if tail.hasTornWrite(e.lastSeq) {
		if err := os.Truncate(e.path, tail.completeSize); err != nil {
			return err
		}
	}

	// If the export file has no message, look at the most recently rotated file.
	if tail.seq == 0 {
		tail = newestRotatedTail(e.path)

		// The rotated file belongs to another audit log if it ends at the cursor's sequence, but with a different
		// message.
		isOtherLog := tail.seq == e.lastSeq && e.lastFingerprint != "" && tail.fingerprint != e.lastFingerprint
		if tail.seq < e.lastSeq || isOtherLog {
			return e.reopen() // the rotated file is outdated, so trust the cursor
		}

		// The rotated file isn't behind the cursor, so the last run may have been writing to it when it was killed.
		if e.lastSeq > 0 && tail.hasTornWrite(e.lastSeq) {
			if err := os.Truncate(tail.name, tail.completeSize); err != nil {
				warn("%s ends partway through a block of entries, which `unibusctl audit verify` will report: %v", tail.name, err)
			}
		}
	}

	// Bring the cursor in line with the file.
	if tail.seq > 0 && (tail.seq != e.lastSeq || tail.fingerprint != e.lastFingerprint) {
		e.lastSeq = tail.seq
		e.lastFingerprint = tail.fingerprint
		e.lastWrittenAt = tail.modified
		if err := e.saveCursor(); err != nil {
			return err
		}
	}
	return e.reopen()
}

// rotatedSuffix matches what logrotate appends to a name: .1, or -20261224.
var rotatedSuffix = regexp.MustCompile(`^[.-][0-9][0-9._-]*$`)

// newestRotatedTail finds where the export had got to before logrotate moved its file away. It returns the tail (the
// last complete message) of the most recently written rotated copy of path, such as audit.log.1.
//
// It returns the zero fileTail if there is none. It skips files that are unreadable or hold no complete message, and
// modifies nothing.
func newestRotatedTail(path string) (newest fileTail) {
	entries, _ := os.ReadDir(filepath.Dir(path)) // an unreadable directory counts as empty
	for _, entry := range entries {
		suffix, hasPrefix := strings.CutPrefix(entry.Name(), filepath.Base(path))
		if !hasPrefix || !rotatedSuffix.MatchString(suffix) || !entry.Type().IsRegular() {
			continue
		}

		// Don't bother reading a file that is older than the best one so far.
		if info, err := entry.Info(); err != nil || info.ModTime().Before(newest.modified) {
			continue
		}

		// So this file is either newer or equally old. In a tie, the higher sequence wins.
		tail, err := readTail(path + suffix)
		isNewer := tail.modified.After(newest.modified) || tail.seq > newest.seq
		if err == nil && tail.seq > 0 && isNewer { // seq is 0 without a complete message
			newest = tail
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

	seq, trailingBytes := audit.LastCompleteMessage(tail)
	cut := len(tail) - trailingBytes

	// The result has the last complete message's sequence and fingerprint, the file's size up to its end, and the bytes
	// after it.
	return fileTail{name, info.ModTime(), seq, fingerprint(tail[:cut]), info.Size() - int64(trailingBytes), tail[cut:]}, nil
}

// hasTornWrite reports whether the bytes after an export file's last complete message (f.trailing) are what a killed
// run has left of its next message. Those can be discarded, because the next run writes the message again. Anything
// else was added by someone else, and must be kept.
//
// A message is a block of JSON lines that share a sequence and are numbered from 0, so a torn one looks like:
//   - {"seq":42,"index":0,...}
//   - {"seq":42,"index":1,"ti
//
// f.seq is the sequence of the last complete message, or 0 if none was found. cursor is the last sequence known to be
// exported, or 0 if that is unknown.
func (f fileTail) hasTornWrite(cursor uint64) bool {
	// Only the end of the file was searched. If no message was found there and more data precede it (completeSize), the
	// trailing bytes are too long to be one message.
	if len(f.trailing) == 0 || (f.seq == 0 && f.completeSize > 0) {
		return false
	}

	// Ignore the zeros that a power failure can leave, and the marker line with which a new audit log begins.
	rest := bytes.TrimRight(f.trailing, "\x00")
	rest, startsNewLog := bytes.CutPrefix(rest, []byte(audit.RestartLine))

	// Check that the remaining lines are the beginning of one message.
	const opening = `{"seq":`
	var seq uint64
	index := 0
	for line := range bytes.Lines(rest) {
		// A line that was cut off must begin like any other, or be cut off within that opening.
		if !bytes.HasSuffix(line, []byte("\n")) {
			return bytes.HasPrefix(line, []byte(opening)) || strings.HasPrefix(opening, string(line))
		}

		if index == 0 {
			_, _ = fmt.Sscanf(string(line), opening+"%d,", &seq) // on error, the prefix check below fails
		}

		// Someone may have copied old entries into the file, which look the same. So the sequence must be one that
		// isn't exported yet: beyond the file's last message, or if it has none, beyond the cursor. If the cursor is
		// unknown too, the only sign of a torn write is a last line that is cut off.
		isNotExportedYet := seq > f.seq
		if f.seq == 0 {
			isNotExportedYet = seq > cursor && (cursor > 0 || !bytes.HasSuffix(rest, []byte("\n")))
		}

		mayFollow := isNotExportedYet || startsNewLog // a new log starts its sequences again
		if !mayFollow || !bytes.HasPrefix(line, fmt.Appendf(nil, `%s%d,"index":%d,`, opening, seq, index)) {
			return false
		}
		index++
	}
	return true
}
