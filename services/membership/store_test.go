package main

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestStoreCommandExitCodes(t *testing.T) {
	dir, broken := t.TempDir(), t.TempDir()
	if err := os.MkdirAll(filepath.Join(broken, "jetstream", "_unibus"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(broken, "jetstream", "_unibus", "ledger"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		args string
		code int
		says string
	}{
		{"check --dir " + dir, 0, ""}, // the first start
		{"check --dir " + broken, exitIO, "not a directory"},
		{"", exitUsage, "usage:"},
		{"--help", 0, "put-back STREAM"},
		{"clear --dir " + dir, exitUsage, "usage:"},
		{"clear --dir " + dir + " ../x", exitIO, "not the name of a stream"},
	} {
		var stderr strings.Builder
		if code := runStore(t.Context(), strings.Fields(c.args), io.Discard, &stderr); code != c.code ||
			!strings.Contains(stderr.String(), c.says) {
			t.Errorf("store %s: exit %d, want %d and %q:\n%s", c.args, code, c.code, c.says, &stderr)
		}
	}
	if made, _ := os.ReadDir(dir); len(made) > 0 {
		t.Errorf("the check has made %v before the server's first start", made)
	}
}
