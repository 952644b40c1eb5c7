package localfile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
)

// Commit atomically moves a finished temporary file to path. Without force, it never overwrites a file, even one
// that was created concurrently.
func Commit(f *PendingFile, path string, force bool) error {
	if !force {
		// Unlike a rename, creating a hard link fails if path already exists.
		err := f.Sync()
		if err == nil {
			err = os.Link(f.Name(), path)
		}
		switch {
		case err == nil:
			return nil
		case errors.Is(err, fs.ErrExist):
			return ExistsError(path)
		}
		// Memory cards and Windows shares don't support hard links. Reserve the name with an empty file instead, and
		// rename over it below.
		empty, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL, 0o600)
		if errors.Is(err, fs.ErrExist) {
			return ExistsError(path)
		}
		if err == nil {
			err = empty.Close()
		}
		if err != nil {
			return fmt.Errorf("write %s: %w", path, err)
		}
	}

	if err := f.replace(path); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return nil
}
