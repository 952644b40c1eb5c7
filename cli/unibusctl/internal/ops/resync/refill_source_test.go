package resync

import (
	"testing"

	"unibus.internal/cli/unibusctl/internal/ops/compare"
	"unibus.internal/internal/natsd/replica"
)

// With three different counts, only the complete replica may be the source of a refill.
func TestRefillFromTheCompleteReplicaOnly(t *testing.T) {
	c := compare.AppComparison{Differences: []replica.Difference{{Lags: true}}, Incomplete: []string{"n2", "n3"}}
	if own, err := differencesFromSource("n1", "n2", c); err != nil || len(own) != 1 {
		t.Errorf("from n1: %v, %v", own, err)
	}
	for _, node := range []string{"n1", "n3"} {
		if _, err := differencesFromSource("n2", node, c); err == nil {
			t.Errorf("%s would be copied from an incomplete replica", node)
		}
	}
}
