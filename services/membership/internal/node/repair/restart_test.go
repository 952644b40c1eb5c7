package repair

import (
	"testing"
	"time"

	"unibus.internal/bus"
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
		m := New(Config{Node: "n1", Now: time.Now})
		m.storeReport.IsConfigRejected = tt.isRejected
		m.recovery.restartNeeds = make([]restartNeed, tt.needs)
		m.postponeRestartsForConfigLocked()

		if len(m.recovery.restartNeeds) != tt.wantNeeds || len(m.recovery.warnings) != tt.wantWarnings {
			t.Errorf("%+v: %d restarts remain, with the warnings %+v", tt, len(m.recovery.restartNeeds), m.recovery.warnings)
		}
		if tt.wantWarnings > 0 && m.recovery.warnings[0].Code != condition.RepairFailed {
			t.Errorf("the warning is %+v", m.recovery.warnings[0])
		}
	}
}

// A restart that hasn't helped is not repeated, unless a stream can't work without it.
func TestOnlyAnUrgentRestartIsRepeated(t *testing.T) {
	for code, isRepeated := range map[bus.FaultCode]bool{condition.RestartForDamage: false, condition.RestartToRecover: true} {
		now := time.Now()
		m := New(Config{Node: "n1", Now: func() time.Time { return now }})
		m.recovery.restartNeeds = []restartNeed{{stream: "ROOM_ops", needsPermit: !isRepeated, overridden: true}}

		for _, downFor := range []bus.FaultCode{"", condition.ClockWrong} {
			if got := m.PendingRestart(code, downFor); !got.IsPending || !got.IsOverridden {
				t.Errorf("%s, down for %q: %+v", code, downFor, got)
			}
		}
		if m.PendingRestart(condition.RestartToCopy, "").IsPending {
			t.Errorf("%s: another kind of restart is pending", code)
		}
		if m.PendingRestart(code, code).IsPending || m.PendingRestart(code, "").IsPending {
			t.Errorf("%s is still pending after the stop", code)
		}

		now = now.Add(repeatRestartAfter)
		if got := m.PendingRestart(code, "").IsPending; got != isRepeated {
			t.Errorf("%s is repeated: %v", code, got)
		}
	}
}
