package repair

import (
	"testing"
	"time"

	"unibus.internal/internal/natsd/replica"
)

// With two damaged nodes no single one is to blame, and the warning must not disappear.
func TestAllNodesWarnOfTwoDamagedReplicas(t *testing.T) {
	now := time.Now()
	m := &Manager{cfg: Config{Node: "n1", Now: func() time.Time { return now }}, stats: map[string]*peerStats{}}
	for name, messages := range map[string]uint64{"n1": 10, "n2": 8, "n3": 5} {
		r := replica.Report{"ROOM_ops": {Messages: messages, FirstSeq: 1, LastSeq: 10}}
		m.stats[name] = &peerStats{lastSeen: now, reports: []replica.Report{r, r, r}}
	}
	m.differences = m.Differences()
	for node := range m.stats {
		warnings := m.Differences().WarningsFor(node)
		if len(warnings) != 1 || warnings[0].Next != "unibusctl cluster check --deep" || m.CountDamaged(node) != 1 {
			t.Errorf("%s: %+v", node, warnings)
		}
	}
}
