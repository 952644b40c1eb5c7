package cluster

import (
	"os"
	"path/filepath"
	"testing"

	"unibus.internal/test/controls"
)

// make test runs this test first and alone, so that the programs which most tests need are ready.
func TestProgramsBuild(t *testing.T) {
	for name, build := range map[string]func(*testing.T) string{
		"plain":  func(t *testing.T) string { return Binaries(t) },
		"points": func(t *testing.T) string { return Binaries(t, controls.Points...) },
		Release6: func(t *testing.T) string { return Released(t, Release6) },
		Release7: func(t *testing.T) string { return Released(t, Release7) },
		Release8: func(t *testing.T) string { return Released(t, Release8) },
	} {
		t.Run(name, func(t *testing.T) {
			dir := build(t)
			for _, p := range programs {
				if _, err := os.Stat(filepath.Join(dir, p.name)); err != nil {
					t.Error(err)
				}
			}
		})
	}
}
