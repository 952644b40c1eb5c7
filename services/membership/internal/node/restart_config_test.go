package node

import (
	"testing"
	"time"

	"unibus.internal/internal/health/condition"
)

// A repair doesn't stop a server that couldn't start again, and reports why it waits.
func TestRepairRestartWaitsForAValidConfiguration(t *testing.T) {
	for _, tt := range []struct {
		isRejected              bool
		needs                   int
		wantNeeds, wantWarnings int
	}{
		{isRejected: false, needs: 1, wantNeeds: 1},
		{isRejected: true, needs: 1, wantWarnings: 1},
		{isRejected: true},
	} {
		n := New(Config{Node: "n1", Now: time.Now})
		n.storeReport.IsConfigRejected = tt.isRejected
		n.recovery.restartNeeds = make([]restartNeed, tt.needs)
		n.postponeRestartsForConfigLocked()

		if len(n.recovery.restartNeeds) != tt.wantNeeds || len(n.recovery.warnings) != tt.wantWarnings {
			t.Errorf("%+v: %d restarts remain, with the warnings %+v", tt, len(n.recovery.restartNeeds), n.recovery.warnings)
		}
		if tt.wantWarnings > 0 && n.recovery.warnings[0].Code != condition.RepairFailed {
			t.Errorf("the warning is %+v", n.recovery.warnings[0])
		}
	}
}
