package cluster

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// ReleasedTree unpacks a release when the cache is empty, as in the first run on a machine.
func TestReleasedTreeWithEmptyCache(t *testing.T) {
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	if _, err := os.Stat(filepath.Join(ReleasedTree(t, Release7), "go.work")); err != nil {
		t.Error(err)
	}
}

// A commit that is missing from a full clone is an error. It must not skip the comparison with a release.
func TestUnknownCommitFails(t *testing.T) {
	_, err := findCommit(t.Context(), Release6)
	requireHistory(t, err)
	for _, commit := range []string{"0123456789abcdef0123456789abcdef01234567", "--all"} {
		if hash, err := findCommit(t.Context(), commit); err == nil || !strings.Contains(err.Error(), "whole history") {
			t.Errorf("%s: %q, %v", commit, hash, err)
		}
	}
}

func TestSourceWithoutHistory(t *testing.T) {
	archive := t.TempDir()
	if err := os.WriteFile(filepath.Join(archive, "go.work"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	t.Chdir(archive)
	if _, err := findCommit(t.Context(), Release7); !errors.Is(err, errNoHistory) {
		t.Errorf("in a source archive: %v", err)
	}
	t.Setenv("PATH", t.TempDir())
	if _, err := findCommit(t.Context(), Release7); !errors.Is(err, errNoHistory) || !strings.Contains(err.Error(), "no git") {
		t.Errorf("without git: %v", err)
	}
}

// An interrupted run leaves no partial directory that the next run could mistake for a complete one.
func TestCreateDirAtomically(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "made")
	half := func(d string) error {
		return os.WriteFile(filepath.Join(d, "half"), nil, 0o600)
	}
	if err := createDirAtomically(dir, func(d string) error { _ = half(d); return os.ErrDeadlineExceeded }); err == nil {
		t.Fatal("no error")
	}
	whole := 0
	for range 2 {
		if err := createDirAtomically(dir, func(string) error { whole++; return nil }); err != nil {
			t.Fatal(err)
		}
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 || whole != 1 {
		t.Errorf("%v, %v, filled %d times", left, err, whole)
	}
}
