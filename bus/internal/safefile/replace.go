package safefile

import (
	"errors"
	"os"
	"path/filepath"

	"unibus.internal/bus/wire/userfile"
)

// Replace atomically replaces the file at path with one that contains data and has mode 0600. A file that is a
// mount point is overwritten in place instead.
func Replace(path string, data []byte) error {
	if isMount, err := userfile.OverwriteMount(path, data); isMount {
		return err
	}
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() { // when running as root, the rename could even replace /dev/null
		return errors.New("the path is not a regular file, so it won't be overwritten")
	}

	// Write a temporary file in the same directory, and rename it.
	tmp, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".*")
	if err != nil {
		return err
	}
	_, err = tmp.Write(data)
	if err == nil {
		err = tmp.Sync()
	}
	err = errors.Join(err, tmp.Close())
	if err == nil {
		err = os.Rename(tmp.Name(), path)
	}
	if err != nil {
		_ = os.Remove(tmp.Name())
	}
	return err
}
