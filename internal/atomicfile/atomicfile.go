// Package atomicfile replaces the services' state files in one step, so that a reader never sees a partial file.
//
// The temporary file has a fixed name, so repeated crashes leave at most one behind. Each path must therefore have
// only one writer at a time.
package atomicfile

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
)

// Sync says what [Write] flushes to disk, and so what a power cut can leave behind.
type Sync int

const (
	// SyncNothing is fastest, but a power cut may leave an empty file.
	SyncNothing Sync = iota
	// SyncFile ensures that a power cut leaves either the old content or the new content.
	SyncFile
	// SyncFileAndDir ensures that the new content survives a power cut once Write has returned.
	SyncFileAndDir
)

// Write atomically creates or replaces the file at path: a reader sees either the old content or the new, never a part.
// It writes path.tmp, and renames that to path. The file gets the given mode, regardless of the umask.
//
// sync says what is flushed to disk. With SyncNothing, a power cut may leave an empty file. With SyncFile, it leaves
// the old or the new content. With SyncFileAndDir, the new content survives once Write has returned.
func Write(path string, data []byte, mode fs.FileMode, sync Sync) error {
	f, err := os.OpenFile(path+".tmp", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, mode)
	if err != nil {
		return err
	}

	_, err = f.Write(data)

	// The umask may have removed bits from mode, so put them back. 0o600 needs no repair, because it has only the
	// owner's bits, which a normal umask leaves alone.
	if err == nil && mode != 0o600 {
		err = f.Chmod(mode)
	}
	if err == nil && sync != SyncNothing {
		err = f.Sync()
	}
	if err := errors.Join(err, f.Close()); err != nil {
		_ = os.Remove(f.Name())
		return err
	}

	if err := os.Rename(f.Name(), path); err != nil {
		return err
	}
	if sync == SyncFileAndDir {
		return SyncDir(filepath.Dir(path))
	}
	return nil
}

// SyncDir flushes a directory to disk, so that the files just created, renamed or removed in it stay that way after a
// power cut.
func SyncDir(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}
