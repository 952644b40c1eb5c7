package userfile

import (
	"crypto/rand"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// A file of exactly the limit is read completely. One more byte gives an error with the path and the limit, and no data.
func TestReadFileEnforcesItsLimit(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	if _, err := ReadFile(path, 10); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a missing file: %v", err)
	}
	if err := os.WriteFile(path, []byte(strings.Repeat("a", 2049)), 0o600); err != nil {
		t.Fatal(err)
	}
	if data, err := ReadFile(path, 2049); err != nil || len(data) != 2049 {
		t.Errorf("at the limit: %d bytes, %v", len(data), err)
	}
	data, err := ReadFile(path, 2048)
	if data != nil || !errors.Is(err, ErrFileTooLarge) || err.Error() != "read "+path+": the file is too large (the limit is 2 KiB)" {
		t.Errorf("above the limit: %d bytes, %v", len(data), err)
	}
}

// Input without a known size, such as a pipe, is rejected even if it never ends.
func TestReadAllRejectsEndlessInput(t *testing.T) {
	for limit, want := range map[int64]string{1000: "1000 bytes", 1536: "1536 bytes", 1 << 20: "1 MiB"} {
		data, err := ReadAll(rand.Reader, limit)
		if data != nil || !errors.Is(err, ErrFileTooLarge) || !strings.HasSuffix(err.Error(), "(the limit is "+want+")") {
			t.Errorf("limit %d: %d bytes, %v", limit, len(data), err)
		}
	}
}
