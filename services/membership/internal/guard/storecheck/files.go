package storecheck

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"unibus.internal/internal/atomicfile"
)

// moveDurably renames a file or directory and syncs both parent directories. It does nothing if from doesn't exist.
func moveDurably(from, to string) error {
	if !exists(from) {
		return nil
	}
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return errors.Join(atomicfile.SyncDir(filepath.Dir(to)), atomicfile.SyncDir(filepath.Dir(from)))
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
	return atomicfile.SyncDir(filepath.Dir(dir))
}

func readJSON(path string, into any) error {
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return json.Unmarshal(data, into)
}

func writeJSON(path string, v any, mode fs.FileMode, sync atomicfile.Sync) error {
	data, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return atomicfile.Write(path, data, mode, sync)
}
