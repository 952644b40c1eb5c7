package compare

import (
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/replica"
)

// The numbers that a restore has skipped aren't lost messages, even if some were deleted before it. Those beside them are.
func TestSkippedSequencesAreNoLoss(t *testing.T) {
	room := bus.Room{ID: "ops", Hidden: "8"}
	for gap, want := range map[[2]uint64]string{
		{6, 999_999}:   "",
		{4, 1_000_000}: "room ops has lost 3 messages on all nodes: 4 to 5, 1000000",
	} {
		comparison := replica.Comparison{Skipped: "6-999999", Gaps: [][2]uint64{gap}}
		if got := describeLoss(room, comparison, 1); got != want {
			t.Errorf("the gap %v is reported as %q, want %q", gap, got, want)
		}
	}
}
