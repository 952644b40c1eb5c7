package healthz

import (
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
)

// The overview tells the problems of replicas from the others, without naming either.
func TestUnrelatedProblems(t *testing.T) {
	for code, want := range map[bus.FaultCode]int{
		condition.ReplicaFails:        0,
		condition.ReplicaDamaged:      0,
		condition.LacksStreams:        0,
		condition.CertificateExpiring: 1,
		condition.DiskLow:             1,
	} {
		c := bus.Cluster{Nodes: []bus.ClusterNode{{Warnings: []bus.NodeFault{{Code: code}}}}}
		if n := OverviewOf(c, time.Now()).Nodes[0]; n.Problems != 1 || n.Unrelated != want {
			t.Errorf("%s: %+v", code, n)
		}
	}
}
