//go:build unix

package localfile

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestWriteFileReplacesNoPipeOrStream(t *testing.T) {
	dir := t.TempDir()
	pipe, stdout := filepath.Join(dir, "pipe"), filepath.Join(dir, "stdout")
	if err := errors.Join(syscall.Mkfifo(pipe, 0o600), os.Symlink("/proc/self/fd/1", stdout)); err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{pipe, stdout} {
		err := Write(path, []byte("secret"), 0o600, true)
		if info, _ := os.Lstat(path); err == nil || info.Mode().IsRegular() {
			t.Errorf("%s is replaced by a file: %v", filepath.Base(path), err)
		}
	}
}
