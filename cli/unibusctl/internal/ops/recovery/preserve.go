package recovery

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
)

// replacedDir is the subdirectory of secrets/ and pki/ that keeps the keys which commands have replaced. Nothing reads
// it.
const replacedDir = "replaced"

const timeInName = "20060102T150405Z"

// KeyChange describes what a command did to a directory that had keys.
type KeyChange struct {
	IsChanged bool
	Kept      []string // the names of the files that are now only in KeptIn
	KeptIn    string   // the directory with the copies
}

// Preserve calls change, and keeps a copy of each key in dir that change overwrites or deletes. All keys are copied
// beforehand, so that a crash loses none, and change isn't called if that fails. The result is valid even if change
// returns an error.
func Preserve(dir string, now time.Time, change func() error) (KeyChange, error) {
	before, err := ReadKeys(dir)
	if err != nil {
		return KeyChange{}, err
	}
	if len(before) == 0 {
		return KeyChange{}, change()
	}

	copyDir, err := copyKeys(before, filepath.Join(dir, replacedDir), now)
	if err != nil {
		return KeyChange{}, fmt.Errorf("cannot keep a copy of the keys in %s, so nothing was changed: %w", dir, err)
	}

	changeErr := change()
	after, err := ReadKeys(dir)
	if err != nil {
		return KeyChange{}, errors.Join(changeErr, err)
	}

	// Remove the copies of keys that still exist.
	result := KeyChange{IsChanged: len(before.differences(after)) > 0, KeptIn: copyDir}
	for _, name := range slices.Sorted(maps.Keys(before)) {
		if after.contains(before[name]) {
			_ = os.Remove(filepath.Join(copyDir, name)) // a needless copy does no harm
		} else {
			result.Kept = append(result.Kept, name) // only the copy has this key now
		}
	}

	// Clean up the directories. These calls fail unless the directories are empty.
	_ = os.Remove(filepath.Join(copyDir, offsiteDir))
	_ = os.Remove(copyDir)
	_ = os.Remove(filepath.Dir(copyDir))
	return result, changeErr
}

// copyKeys writes keys to a new subdirectory of parent that is named after the time, and returns its path.
func copyKeys(keys Keys, parent string, now time.Time) (dir string, err error) {
	if err := os.MkdirAll(parent, 0o700); err != nil {
		return "", err
	}

	dir = unusedPath(now, func(suffix string) string { return filepath.Join(parent, suffix) })
	if err := os.Mkdir(dir, 0o700); err != nil {
		return "", err
	}
	return dir, keys.write(dir)
}

// contains reports whether any file in k contains data. It matches by content, because a rotation renames keys and
// appends to a CA's file.
func (k Keys) contains(data []byte) bool {
	for _, have := range k {
		if bytes.Contains(have, data) {
			return true
		}
	}
	return false
}

// PreserveFile copies a key file that is about to be overwritten. It returns the path of the copy, or "" if there is no
// key at path. The copy has the same extension, so that Git ignores it like the key.
func PreserveFile(path string, now time.Time) (string, error) {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() || info.Size() == 0 {
		return "", nil
	}

	copyPath := unusedPath(now, func(suffix string) string { return pki.GenerationPath(path, replacedDir+"-"+suffix) })
	data, err := userfile.ReadFile(path, userfile.MaxFileSize)
	if err == nil {
		err = localfile.Create(copyPath, data, 0o600)
	}
	if err != nil {
		return "", bus.E(bus.Conflict, "cannot keep a copy of %s, so it was not replaced: %w", path, err).
			WithHint("copy the file to a safe place yourself, then empty the original")
	}
	return copyPath, nil
}

// unusedPath returns a path that doesn't exist yet. pathFor builds it from a suffix, which is the time, followed by a
// counter if needed.
func unusedPath(now time.Time, pathFor func(suffix string) string) string {
	stamp := now.UTC().Format(timeInName)
	path := pathFor(stamp)
	for n := 2; ; n++ {
		if _, err := os.Lstat(path); err != nil {
			return path
		}
		path = pathFor(fmt.Sprintf("%s-%d", stamp, n))
	}
}
