package proc

import (
	"errors"
	"io"
	"os"
	"strings"
)

// maxLogBytes is the size at which a log is rotated. One older log is kept.
const maxLogBytes = 16 << 20

// RotateLog copies the end of a log that has reached maxLogBytes to PATH.1, and empties the log. The process that
// writes the log appends to it, and so needn't reopen it.
func RotateLog(path string) error {
	if info, err := os.Stat(path); err != nil || info.Size() < maxLogBytes {
		return nil // there is no log yet, or it is still small
	}
	tail, err := readTail(path, 2*maxLogBytes)
	if err == nil {
		err = os.WriteFile(path+".1", tail, 0o600)
	}
	return errors.Join(err, os.Truncate(path, 0))
}

// readTail returns up to the last size bytes of a file.
func readTail(path string, size int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()                  //nolint:errcheck // nothing was written
	_, _ = f.Seek(-size, io.SeekEnd) // fails for a shorter file, which is then read from its start
	return io.ReadAll(io.LimitReader(f, size))
}

// LastLines returns the last n lines of a log, or "" if it can't be read.
func LastLines(path string, n int) string {
	tail, _ := readTail(path, 8<<10)
	lines := strings.Split(strings.TrimRight(string(tail), "\n"), "\n")
	return strings.Join(lines[max(0, len(lines)-n):], "\n")
}

// LogSize returns the length of a log in bytes, or 0 if it can't be read.
func LogSize(path string) int64 {
	info, err := os.Stat(path)
	if err != nil {
		return 0
	}
	return info.Size()
}

// LinesSince returns the lines that were added to a log since it had the given size, or nil if it can't be read.
func LinesSince(path string, size int64) []string {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil
	}
	if size <= int64(len(text)) { // otherwise the log has been rotated, so all of it is new
		text = text[size:]
	}
	return strings.Split(strings.TrimRight(string(text), "\n"), "\n")
}
