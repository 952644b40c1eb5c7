package node

import (
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/health/condition"
)

func TestRestartForDamageWaitsForTheOthers(t *testing.T) {
	now := time.Now()
	asks := []bus.NodeFault{{Code: condition.RestartForDamage}}
	for name, c := range map[string]struct {
		other protocol.NodeReport
		heard time.Duration
		want  bool
	}{
		"it serves":                 {protocol.NodeReport{Node: "n1", Able: true}, 0, true},
		"it is silent":              {protocol.NodeReport{Node: "n1", Able: true}, 10 * time.Second, false},
		"it starts":                 {protocol.NodeReport{Node: "n1", Able: true, Why: "no lease"}, 0, false},
		"it has another fault":      {protocol.NodeReport{Node: "n3", Faults: []bus.NodeFault{{What: "its clock"}}}, 0, false},
		"it asks, and comes first":  {protocol.NodeReport{Node: "n1", Faults: asks}, 0, false},
		"it asks, and comes second": {protocol.NodeReport{Node: "n3", Faults: asks}, 0, true},
		"it restarts already":       {protocol.NodeReport{Node: "n3", Faults: asks, Away: true}, 0, false},
	} {
		f := healthInput{
			now: now, node: "n2",
			peers: []peer{
				{NodeReport: c.other, lastSeen: now.Add(-c.heard)},
				{Node: "n4", Able: true, lastSeen: now},
			},
		}
		if got := f.mayRequestRestart(); got != c.want {
			t.Errorf("%s: n2 asks: %v", name, got)
		}
	}
}

func TestNodesRestartToRecoverInTurn(t *testing.T) {
	now := time.Now()
	requests := []bus.NodeFault{{Code: condition.RestartToRecover}}
	for name, c := range map[string]struct {
		other      protocol.NodeReport
		heard      time.Duration
		overridden bool
		want       bool
	}{
		"it cannot serve either":        {other: protocol.NodeReport{Node: "n1", Why: "no lease"}, want: true},
		"it is silent":                  {other: protocol.NodeReport{Node: "n1"}, heard: 10 * time.Second},
		"it is silent, and overridden":  {other: protocol.NodeReport{Node: "n1"}, heard: 10 * time.Second, overridden: true, want: true},
		"it requests, and comes first":  {other: protocol.NodeReport{Node: "n1", Faults: requests}},
		"it requests, and comes second": {other: protocol.NodeReport{Node: "n3", Faults: requests}, want: true},
		"it leaves for its clock":       {other: protocol.NodeReport{Node: "n3", Faults: []bus.NodeFault{{What: "its clock"}}, Away: true}},
		"it lacks a stream":             {other: protocol.NodeReport{Node: "n3", Faults: []bus.NodeFault{{Code: condition.LacksStreams}}, Away: true}, want: true},
		"it restarts already":           {other: protocol.NodeReport{Node: "n3", Faults: requests, Away: true}},
	} {
		f := healthInput{now: now, node: "n2", peers: []peer{
			{NodeReport: c.other, lastSeen: now.Add(-c.heard)}, {Node: "n4", lastSeen: now},
		}}
		if got := f.isTurnToRecover(c.overridden); got != c.want {
			t.Errorf("%s: n2 stops: %v", name, got)
		}
	}
}
