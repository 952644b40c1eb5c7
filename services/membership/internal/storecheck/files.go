package storecheck

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
)

// moveDurably renames a file or directory and syncs both parent directories. It does nothing if from doesn't exist.
func moveDurably(from, to string) error {
	if !exists(from) {
		return nil
	}
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return errors.Join(syncDir(filepath.Dir(to)), syncDir(filepath.Dir(from)))
}

func syncDir(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// mkdir durably creates a directory inside the store, along with any missing parents. It never creates the store's own
// directory.
func (s *Store) mkdir(dir string) error {
	if dir == s.root || exists(dir) {
		return nil
	}
	if err := s.mkdir(filepath.Dir(dir)); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	return syncDir(filepath.Dir(dir))
}

func readJSON(path string, into any) error {
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return json.Unmarshal(data, into)
}

func writeJSON(path string, v any, mode fs.FileMode, sync bool) error {
	data, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return writeFile(path, data, mode, sync)
}

// writeFile atomically replaces the file at path, by way of a temporary file. If sync is set, a power cut leaves either
// the old or the new content.
func writeFile(path string, data []byte, mode fs.FileMode, sync bool) error {
	f, err := os.OpenFile(path+".tmp", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, mode)
	if err != nil {
		return err
	}

	_, err = f.Write(data)
	if err == nil && mode != 0o600 {
		err = f.Chmod(mode) // override the umask
	}
	if err == nil && sync {
		err = f.Sync()
	}
	if err := errors.Join(err, f.Close()); err != nil {
		_ = os.Remove(f.Name())
		return err
	}

	return os.Rename(f.Name(), path)
}
