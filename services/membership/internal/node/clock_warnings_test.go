package node

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"
	"time"

	"unibus.internal/internal/health/condition"
	"unibus.internal/services/membership/internal/guard/clockguard"
)

// A clock guard that can't reach a running node is reported after three minutes. A node that is down is no reason.
func TestGuardThatCannotReachItsPeersIsReported(t *testing.T) {
	for name, c := range map[string]struct {
		answered    int
		isN3Down    bool
		wantWarning bool
	}{
		"both peers are blocked":             {answered: 0, wantWarning: true},
		"one peer is blocked":                {answered: 1, wantWarning: true},
		"one peer is down":                   {answered: 1, isN3Down: true},
		"one is down, and the other blocked": {answered: 0, isN3Down: true, wantWarning: true},
	} {
		now := testStart
		clock := func() time.Time { return now }
		n := newTestNode(Config{Node: "n1", Now: clock, Clock: clockguard.Guard{Dir: t.TempDir(), Now: clock}})
		warner := clockWarner{cfg: n.cfg}

		for minute := range 4 {
			now = testStart.Add(time.Duration(minute) * time.Minute)
			n.allNodes = nil
			for _, node := range []string{"n1", "n2", "n3"} {
				n.allNodes = append(n.allNodes, peer{Node: node, lastSeen: now})
			}
			if c.isN3Down {
				n.allNodes[2].lastSeen = testStart.Add(-time.Minute)
			}

			data, _ := json.Marshal(clockguard.Reach{At: now, Answered: c.answered, Errors: []string{"timeout"}})
			if err := os.WriteFile(filepath.Join(n.cfg.Clock.Dir, "clock-reach.json"), data, 0o600); err != nil {
				t.Fatal(err)
			}

			warnings := warner.unguardedWarning(n.countRunningPeers())
			hasWarning := len(warnings) == 1 && warnings[0].Code == condition.ClockUnguarded
			if hasWarning != (c.wantWarning && minute == 3) {
				t.Errorf("%s: after %d minutes, the warnings are %+v", name, minute, warnings)
			}
		}
	}
}
