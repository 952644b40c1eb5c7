package localfile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
)

// Write writes data to path atomically, so that neither a reader nor a crash can see a partial file. The exception
// is a file that is itself a mount point. Without force, it never replaces an existing file, even if two processes
// write at once, because a lost key can't be restored.
func Write(path string, data []byte, mode fs.FileMode, force bool) error {
	return writeFileAtomic(path, data, mode, force, func(*PendingFile) {})
}

// Create is like [Write], but returns an error if path already exists.
func Create(path string, data []byte, mode fs.FileMode) error {
	return Write(path, data, mode, false /* force */)
}

// Replace is like [Write], but overwrites any existing file.
func Replace(path string, data []byte, mode fs.FileMode) error {
	return Write(path, data, mode, true /* force */)
}

// ReplaceSecret atomically creates or replaces a secret file that another program reads. An existing file keeps its owner and
// mode, if this process is allowed to set that owner.
func ReplaceSecret(path string, data []byte) error {
	return writeFileAtomic(path, data, 0o600, true /* force */, func(f *PendingFile) {
		if old, err := os.Stat(path); err == nil {
			keepOwner(f.File, old)
		}
	})
}

// writeFileAtomic writes data to a temporary file, and then moves that file to path. It calls prepare on the temporary
// file before writing. An existing file is replaced only if force is set.
func writeFileAtomic(path string, data []byte, mode fs.FileMode, force bool, prepare func(*PendingFile)) error {
	// A file that is a mount point, as in a container, can't be replaced by a rename, so it is overwritten in place.
	if force {
		if isMount, err := userfile.OverwriteMount(path, data); isMount {
			return err
		}
	}

	f, err := NewPendingFile(path, mode)
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	defer f.Cleanup()

	prepare(f)
	if _, err := f.Write(data); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return Commit(f, path, force)
}

// Exists reports whether path exists. It also returns true if the path can't be examined, so that the caller doesn't
// overwrite a file.
func Exists(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

// ExistsError returns the error for an output file that would be overwritten without --force.
func ExistsError(path string) error {
	return bus.E(bus.Conflict, "%s exists already", path).WithHint("to overwrite the file, run the same command with --force")
}

// IsSameFile reports whether two paths exist and refer to the same file.
func IsSameFile(a, b string) bool {
	x, errX := os.Stat(a)
	y, errY := os.Stat(b)
	return errX == nil && errY == nil && os.SameFile(x, y)
}
