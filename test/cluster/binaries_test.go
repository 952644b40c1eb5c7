package cluster

import (
	"os"
	"path/filepath"
	"testing"

	"unibus.internal/test/controls"
	"unibus.internal/test/tier"
)

// make test runs this test first and alone, so that the programs are ready. Quick tests need no others.
func TestProgramsBuild(t *testing.T) { wantPrograms(t, Binaries(t)) }

// make test-slow runs this test first, for the same reason.
func TestProgramsOfSlowTestsBuild(t *testing.T) {
	tier.Slow(t)
	t.Run("points", func(t *testing.T) { wantPrograms(t, Binaries(t, controls.Points...)) })
	for _, commit := range []string{Release6, Release7, Release9} {
		t.Run(commit, func(t *testing.T) { wantPrograms(t, Released(t, commit)) })
	}
}

func wantPrograms(t *testing.T, dir string) {
	t.Helper()
	for _, p := range programs {
		if _, err := os.Stat(filepath.Join(dir, p.name)); err != nil {
			t.Error(err)
		}
	}
}
