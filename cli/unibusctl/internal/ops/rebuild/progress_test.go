package rebuild

import (
	"slices"
	"testing"
	"time"

	"unibus.internal/cli/unibusctl/internal/ops/recovery"
)

// A resumed restore ignores the backups of the half-restored cluster, but keeps one of the lost cluster that is dated in the future.
func TestResumedRestoreIgnoresOnlyItsOwnBackups(t *testing.T) {
	began := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	future := &recovery.Candidate{Name: "future.state", CreatedAt: began.AddDate(0, 1, 0)}
	own := &recovery.Candidate{Name: "own.state", CreatedAt: began.Add(time.Minute)}
	lost := &recovery.Candidate{Name: "lost.backup", CreatedAt: began.Add(-time.Hour)}
	want := []*recovery.Candidate{future, lost}
	var progress Progress
	if got := progress.withoutOwnBackups(slices.Clone(want), began); !slices.Equal(got, want) {
		t.Errorf("the first run has %v", got)
	}
	if got := progress.withoutOwnBackups([]*recovery.Candidate{future, own, lost}, began.Add(time.Hour)); !slices.Equal(got, want) {
		t.Errorf("the second run has %v", got)
	}
}
