package safefile

import (
	"encoding/json"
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
	if err := errors.Join(writeAndSync(tmp, data), tmp.Close()); err != nil {
		_ = os.Remove(tmp.Name())
		return err
	}
	if err := os.Rename(tmp.Name(), path); err != nil {
		_ = os.Remove(tmp.Name())
		return err
	}
	return nil
}

func writeAndSync(f *os.File, data []byte) error {
	if _, err := f.Write(data); err != nil {
		return err
	}
	return f.Sync()
}

// ReplaceJSON replaces the file at path, as Replace does, with value as indented JSON.
func ReplaceJSON(path string, value any) error {
	data, err := json.MarshalIndent(value, "", "  ")
	if err != nil {
		return err
	}
	return Replace(path, append(data, '\n'))
}
