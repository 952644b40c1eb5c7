package term

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// PendingFile is a file that has no name yet: see Place. It lies beside its later place.
type PendingFile struct{ *os.File }

// NewPendingFile creates a file with exactly this mode. Call Cleanup when it has its name, or
// will not get one.
func NewPendingFile(path string, mode fs.FileMode) (*PendingFile, error) {
	if isSpecialFile(path) {
		return nil, errors.New("it is not a regular file, and is not replaced by one")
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

// isSpecialFile reports whether a path is a device, a pipe or a link such as /dev/stdout. A rename does not
// write into these: it removes them, and root can do that to /dev/null.
func isSpecialFile(path string) bool {
	if target, err := os.Readlink(path); err == nil && (strings.HasPrefix(target, "/proc/") || strings.HasPrefix(target, "/dev/fd/")) {
		return true
	}
	info, err := os.Stat(path)
	return err == nil && !info.Mode().IsRegular() && !info.IsDir() // nothing can be renamed over a directory
}

// Cleanup removes what has got no name.
func (f *PendingFile) Cleanup() {
	_ = f.Close()
	_ = os.Remove(f.Name())
}

// replace gives a complete file its name, and replaces the file that has it.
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
