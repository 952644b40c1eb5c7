package reporting

import (
	"slices"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
)

func TestFrequentWarningHidesNoOther(t *testing.T) {
	all := append(slices.Repeat([]bus.NodeFault{{Code: condition.AccountStreamLeaderless}}, 50), bus.NodeFault{Code: condition.ReplicaFails})
	if got := LimitWarnings(all); len(got) != 22 || got[21].Code != condition.ReplicaFails {
		t.Errorf("got %v", got)
	}
}
