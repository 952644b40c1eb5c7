package localfile

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// PendingFile is a temporary file in the directory of its destination. Commit moves it into place.
type PendingFile struct{ *os.File }

// NewPendingFile creates a temporary file that will replace path, with exactly the given mode. Always call Cleanup,
// even after Commit.
func NewPendingFile(path string, mode fs.FileMode) (*PendingFile, error) {
	if isSpecialFile(path) {
		return nil, errors.New("the destination is not a regular file, so it won't be overwritten")
	}

	f, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+"*")
	if err != nil {
		return nil, err
	}

	p := &PendingFile{f}
	if err := f.Chmod(mode); err != nil && !errors.Is(err, errors.ErrUnsupported) {
		p.Cleanup()
		return nil, err
	}
	return p, nil
}

// isSpecialFile reports whether path is a device, a pipe or a link such as /dev/stdout. Renaming a file onto such a path would
// replace it rather than write to it, and root could destroy /dev/null that way.
func isSpecialFile(path string) bool {
	target, _ := os.Readlink(path) // empty unless path is a link
	if strings.HasPrefix(target, "/proc/") || strings.HasPrefix(target, "/dev/fd/") {
		return true
	}

	info, err := os.Stat(path)
	return err == nil && !info.Mode().IsRegular() && !info.IsDir() // nothing can be renamed over a directory
}

// Cleanup closes the file and removes its temporary name.
func (f *PendingFile) Cleanup() {
	_ = f.Close()
	_ = os.Remove(f.Name())
}

// replace syncs the file and renames it to path, overwriting any existing file.
func (f *PendingFile) replace(path string) error {
	err := f.Sync()
	if err == nil {
		err = f.Close()
	}
	if err == nil {
		err = os.Rename(f.Name(), path)
	}
	return err
}
