package userfile

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
)

// MaxFileSize is the size limit, in bytes, for a file that is read into memory and has no limit of its own. It is far above
// any real inventory, certificate or state file, and only catches a wrong path, such as that of a disk image.
const MaxFileSize = 64 << 20

// ErrFileTooLarge is wrapped by the error that [ReadFile] and [ReadAll] return for input above their limit.
var ErrFileTooLarge = errors.New("the file is too large")

// ReadFile is like os.ReadFile, but rejects a file with more than limit bytes. Use it for any file that a user supplies, so that
// a wrong path can't exhaust the memory. The file may be a pipe or a device. Every error is an *fs.PathError.
func ReadFile(path string, limit int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close() //nolint:errcheck // nothing was written

	// Reject a regular file by its size, without reading it.
	var data []byte
	if info, statErr := f.Stat(); statErr == nil && info.Mode().IsRegular() && info.Size() > limit {
		err = fileTooLargeError(limit)
	} else {
		data, err = ReadAll(f, limit)
	}

	if errors.Is(err, ErrFileTooLarge) {
		return nil, &fs.PathError{Op: "read", Path: path, Err: err}
	}
	return data, err
}

// ReadAll is like [ReadFile] for input that is already open, such as stdin. It reads at most one byte more than limit, and never
// returns truncated data.
func ReadAll(r io.Reader, limit int64) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(r, limit+1))
	if int64(len(data)) > limit {
		err = fileTooLargeError(limit)
	}
	if err != nil {
		return nil, err
	}
	return data, nil
}

// fileTooLargeError wraps ErrFileTooLarge with the limit, expressed in the largest unit that divides it evenly.
func fileTooLargeError(limit int64) error {
	unit := "bytes"
	for _, larger := range []string{"KiB", "MiB", "GiB"} {
		if limit >= 1<<10 && limit%(1<<10) == 0 {
			limit, unit = limit>>10, larger
		}
	}
	return fmt.Errorf("%w (the limit is %d %s)", ErrFileTooLarge, limit, unit)
}
