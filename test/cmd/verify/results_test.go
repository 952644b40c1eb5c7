package main

import (
	"os/exec"
	"path/filepath"
	"testing"
)

func TestResultsMustNotChangeTheSource(t *testing.T) {
	checkout := t.TempDir()
	writeFile(t, filepath.Join(checkout, ".gitignore"), "/bin/\n")
	t.Chdir(checkout)
	if out, err := exec.CommandContext(t.Context(), "git", "init", "--quiet").CombinedOutput(); err != nil {
		t.Fatalf("git init: %v: %s", err, out)
	}

	for dir, wantRejected := range map[string]bool{
		filepath.Join(checkout, "soak"):          true,
		filepath.Join(checkout, "bin", "verify"): false,
		t.TempDir():                              false,
	} {
		if err := checkResultsDir(t.Context(), dir); (err != nil) != wantRejected {
			t.Errorf("%s: got error %v, want rejected = %t", dir, err, wantRejected)
		}
	}
}
