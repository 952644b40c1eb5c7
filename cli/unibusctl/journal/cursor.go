package journal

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

// The cursor has two files. The first one holds only a number, as earlier releases and scripts read it.
// The second one tells that message from one with the same number in the audit log of a restored cluster.
const (
	placeSuffix = ".place"
	sumSuffix   = ".sum"
)

// fingerprint identifies a message by the last of its lines, which has its time and its place in a chain.
func fingerprint(lines []byte) string {
	lines = bytes.TrimSuffix(lines, []byte("\n"))
	sum := sha256.Sum256(lines[bytes.LastIndexByte(lines, '\n')+1:])
	return hex.EncodeToString(sum[:])
}

var sumLine = regexp.MustCompile(`^([0-9]{20}) ([0-9a-f]{64})\n$`)

// loadCursor reads the files of the cursor. It uses the second one only if that is ours, and belongs to
// the number: an earlier release moves the number alone.
func (j *Journal) loadCursor() error {
	text, err := io.ReadAll(io.LimitReader(j.place, 32))
	if err != nil {
		return err
	}
	if number := strings.TrimSpace(string(text)); number != "" {
		if j.last, err = strconv.ParseUint(number, 10, 64); err != nil {
			return fmt.Errorf("%s has no number: %w", j.place.Name(), err)
		}
	}
	info, err := j.place.Stat()
	if err != nil {
		return err
	}
	j.lastAt = info.ModTime()
	sums, err := os.OpenFile(j.place.Name()+sumSuffix, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil //nolint:nilerr // in a directory that we may not write to, the export itself has the fingerprint
	}
	text, err = io.ReadAll(io.LimitReader(sums, 128))
	match := sumLine.FindSubmatch(text)
	if err != nil || len(text) > 0 && match == nil {
		return errors.Join(err, sums.Close())
	}
	j.sums = sums
	if match != nil && string(match[1]) == fmt.Sprintf("%020d", j.last) {
		j.lastSum = string(match[2])
	}
	return nil
}

func (j *Journal) saveCursor() error {
	if j.place == nil {
		return nil
	}
	if j.sums != nil {
		if _, err := j.sums.WriteAt(fmt.Appendf(nil, "%020d %s\n", j.last, j.lastSum), 0); err != nil {
			return err
		}
	}
	_, err := j.place.WriteAt(fmt.Appendf(nil, "%020d\n", j.last), 0)
	return err
}

// resume finds where the last run stopped. The cursor may be older than the file, so the file counts
// first, and if it is new the one that was last rotated away.
func (j *Journal) resume(warn func(format string, args ...any)) error {
	end, err := readEnd(j.path)
	if err != nil {
		return err
	}
	if end.torn(j.last) {
		if err := os.Truncate(j.path, end.whole); err != nil {
			return err
		}
	}
	if end.seq == 0 {
		end = newestRotated(j.path)
		if end.seq < j.last || end.seq == j.last && j.lastSum != "" && end.sum != j.lastSum {
			return j.reopen()
		}
		// It reaches the cursor, so it is the file that the last run was writing when it was killed.
		if j.last > 0 && end.torn(j.last) {
			if err := os.Truncate(end.name, end.whole); err != nil {
				warn("%s ends within a block, which audit verify will report: %v", end.name, err)
			}
		}
	}
	if end.seq > 0 && (end.seq != j.last || end.sum != j.lastSum) {
		j.last, j.lastSum, j.lastAt = end.seq, end.sum, end.modified
		if err := j.saveCursor(); err != nil {
			return err
		}
	}
	return j.reopen()
}

// rotatedSuffix matches what logrotate appends to a name: .1, or -20261224.
var rotatedSuffix = regexp.MustCompile(`^[.-][0-9][0-9._-]*$`)

// newestRotated returns the end of the rotated file that was written last. It only reads, and skips
// files that it cannot read or that hold no whole message, such as an extract of entries.
func newestRotated(path string) (newest fileEnd) {
	entries, _ := os.ReadDir(filepath.Dir(path)) // without them the cursor counts
	for _, e := range entries {
		suffix, ours := strings.CutPrefix(e.Name(), filepath.Base(path))
		if !ours || !rotatedSuffix.MatchString(suffix) || !e.Type().IsRegular() {
			continue
		}
		if info, err := e.Info(); err != nil || info.ModTime().Before(newest.modified) {
			continue
		}
		end, err := readEnd(path + suffix)
		if err == nil && end.seq > 0 && (end.modified.After(newest.modified) || end.seq > newest.seq) {
			newest = end
		}
	}
	return newest
}

// maxMessage is more than the lines of one message have, in bytes.
const maxMessage = 1 << 20

// fileEnd describes the end of an export.
type fileEnd struct {
	name     string
	modified time.Time
	seq      uint64 // of the last whole message; 0: there is none
	sum      string // its fingerprint
	whole    int64  // size of the file up to the end of that message
	rest     []byte // what follows it
}

// readEnd returns the zero value for a file that does not exist.
func readEnd(name string) (fileEnd, error) {
	info, err := os.Stat(name)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return fileEnd{}, nil
	case err != nil:
		return fileEnd{}, err
	}
	f, err := os.Open(name) //nolint:gosec // named by the operator
	if err != nil {
		return fileEnd{}, err
	}
	defer f.Close() //nolint:errcheck // only read
	tail := make([]byte, min(info.Size(), 2*maxMessage))
	if _, err := f.ReadAt(tail, info.Size()-int64(len(tail))); err != nil && !errors.Is(err, io.EOF) {
		return fileEnd{}, err
	}
	seq, more := audit.Whole(tail)
	cut := len(tail) - more
	return fileEnd{name, info.ModTime(), seq, fingerprint(tail[:cut]), info.Size() - int64(more), tail[cut:]}, nil
}

// torn reports whether the file ends with the beginning of one message, which a killed run has left and
// the next one writes again. Anything else is somebody's data, and stays. cursor is the last sequence
// that is known to be written.
func (e fileEnd) torn(cursor uint64) bool {
	if len(e.rest) == 0 || e.seq == 0 && e.whole > 0 {
		return false
	}
	rest := bytes.TrimRight(e.rest, "\x00") // a power failure can leave zeros
	rest, restarted := bytes.CutPrefix(rest, []byte(audit.RestartLine))
	const opening = `{"seq":`
	var first uint64
	index := 0
	for line := range bytes.Lines(rest) {
		if !bytes.HasSuffix(line, []byte("\n")) {
			return bytes.HasPrefix(line, []byte(opening)) || strings.HasPrefix(opening, string(line))
		}
		if index == 0 {
			_, _ = fmt.Sscanf(string(line), opening+"%d,", &first) // the comparison below fails then
		}
		// An extract of entries looks the same, but they were exported before.
		isNew := first > e.seq
		if e.seq == 0 {
			isNew = first > cursor && (cursor > 0 || !bytes.HasSuffix(rest, []byte("\n")))
		}
		if !isNew && !restarted || !bytes.HasPrefix(line, fmt.Appendf(nil, `%s%d,"index":%d,`, opening, first, index)) {
			return false
		}
		index++
	}
	return true
}
