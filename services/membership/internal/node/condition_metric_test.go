package node

import (
	"maps"
	"slices"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
)

// Each problem has one series, even if several nodes report it, or it comes from an older or newer release.
func TestConditionSeries(t *testing.T) {
	lost := []bus.NodeFault{{Code: condition.RoomLost}}
	got := conditionValues(bus.Cluster{Nodes: []bus.ClusterNode{
		{Node: "n1", Notices: lost, Warnings: []bus.NodeFault{{Code: condition.DiskLow}, replicaFailure("ROOM_ops", "", "")}},
		{Node: "n2", Notices: lost, Warnings: []bus.NodeFault{{What: "older"}}, Faults: []bus.NodeFault{{Code: "newer"}}},
	}}, []string{"ROOM_ops"})
	want := map[conditionSeries]float64{
		{"", "room_lost", "critical", "UnibusNodeAtRisk"}:                  1,
		{"", "streams_unavailable", "critical", "UnibusStreamUnavailable"}: 1,
		{"n1", "disk_low", "warning", "UnibusNodeAtRisk"}:                  1,
		{"n1", "unclassified", "warning", "UnibusNodeAtRisk"}:              0,
		{"n2", "unclassified", "warning", "UnibusNodeAtRisk"}:              1,
		{"n2", "newer", "critical", "UnibusNodeFaulty"}:                    1,
	}
	if !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestDeadNodeStopsReportingClusterWideWarnings(t *testing.T) {
	stats := nodeStats{Warnings: []bus.NodeFault{{Code: condition.DiskLow}, {Code: condition.StreamUnrecoverable}}}
	for age, want := range map[time.Duration][]bus.NodeFault{0: stats.Warnings, time.Minute: stats.Warnings[:1]} {
		n := newTestNode(Config{Node: "n1", Now: func() time.Time { return testStart.Add(age) }})
		n.stats = map[string]*peerStats{"n2": {nodeStats: stats, lastSeen: testStart}}
		var dead peer
		dead.Node = "n2"
		n.allNodes = append(n.allNodes, dead)
		if got := n.Cluster().Nodes[0].Warnings; !slices.Equal(got, want) {
			t.Errorf("after %s: got %v, want %v", age, got, want)
		}
	}
}
