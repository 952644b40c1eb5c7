//go:build unix

package atomicfile

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

// The services run with a strict umask, but other users must be able to read some of their files.
func TestWriteReplacesTheFileWithTheGivenMode(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0o077))

	for _, sync := range []Sync{SyncNothing, SyncFile, SyncFileAndDir} {
		dir := t.TempDir()
		path := filepath.Join(dir, "state")
		for _, old := range []string{path, path + ".tmp"} {
			if err := os.WriteFile(old, []byte("older and longer"), 0o600); err != nil {
				t.Fatal(err)
			}
		}

		if err := Write(path, []byte("new"), 0o644, sync); err != nil {
			t.Fatal(err)
		}

		if data, err := os.ReadFile(path); err != nil || string(data) != "new" {
			t.Errorf("sync %d: read %q, %v, want the new content", sync, data, err)
		}
		if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o644 {
			t.Errorf("sync %d: got %v, %v, want mode 0644", sync, info, err)
		}
		if entries, err := os.ReadDir(dir); err != nil || len(entries) != 1 {
			t.Errorf("sync %d: the directory contains %v, %v, want only the file", sync, entries, err)
		}
	}
}

func TestFailedWriteKeepsTheOldFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state")
	if err := os.WriteFile(path, []byte("old"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(path+".tmp", 0o700); err != nil {
		t.Fatal(err)
	}

	if err := Write(path, []byte("new"), 0o600, SyncFile); err == nil {
		t.Error("Write succeeded although it can't create its temporary file")
	}

	if data, err := os.ReadFile(path); err != nil || string(data) != "old" {
		t.Errorf("read %q, %v, want the old content", data, err)
	}
}
