package node

import (
	"encoding/json"
	"slices"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/services/membership/internal/node/reporting"
)

// A replica is idle once it has failed or lacked a leader for a while. One that follows a leader slowly is not.
func TestIdleReplicas(t *testing.T) {
	var j sys.Jsz
	err := json.Unmarshal([]byte(`{"account_details":[{"name":"BUS","stream_detail":[
		{"name":"OBJ_UNIBUS_blobs","cluster":{"leader":"n1"}}, {"name":"ROOM_slow","cluster":{"leader":"n1"}},
		{"name":"ROOM_copied","cluster":{"leader":"n1"}}, {"name":"ROOM_leaderless","cluster":{}}]}]}`), &j)
	if err != nil {
		t.Fatal(err)
	}
	faults := []sys.StoreFault{
		{Kind: sys.FaultWriteFailed, Stream: "OBJ_UNIBUS_blobs"},
		{Kind: sys.FaultBehind, Stream: "ROOM_slow"},
		{Kind: sys.FaultCopying, Stream: "ROOM_copied"},
	}
	var m statsCollector
	now := time.Now()
	if got := m.idleReplicas(&j, faults, now); len(got) > 0 {
		t.Errorf("at once: %v", got)
	}
	now = now.Add(missingStreamTimeout)
	if got := m.idleReplicas(&j, faults, now); !slices.Equal(got, []string{"OBJ_UNIBUS_blobs", "ROOM_leaderless"}) {
		t.Errorf("later: %v", got)
	}
	if got := m.idleReplicas(&sys.Jsz{}, nil, now); len(got) > 0 {
		t.Errorf("after the recovery: %v", got)
	}
}

// A stream is unavailable if two nodes say so now, and then no node suggests a refill.
func TestUnavailableStreams(t *testing.T) {
	now := time.Now()
	n := newTestNode(Config{Node: "n1", Now: func() time.Time { return now }})
	report := func(node string, age time.Duration) {
		warning := replicaFailure("ROOM_ops", "a cause", reporting.RefillCommand(node, "ROOM_ops"))
		n.stats[node] = &peerStats{Idle: []string{"ROOM_ops"}, Warnings: []bus.NodeFault{warning}, lastSeen: now.Add(-age)}
	}
	n.allNodes = []peer{{Node: "n1", lastSeen: now}}
	want := func(when string, streams int, next string) {
		t.Helper()
		warnings := n.Cluster().Nodes[0].Warnings
		if n.UnavailableStreams() != streams || len(warnings) != 1 || warnings[0].Next != next {
			t.Errorf("%s: %d streams, %+v", when, n.UnavailableStreams(), warnings)
		}
	}
	report("n1", 0)
	report("n2", time.Minute)
	want("one idle replica, and an old report", 0, "unibusctl cluster refill n1 --stream ROOM_ops")
	report("n2", 0)
	want("two", 1, "systemctl restart unibus-nats, on n1")
	report("n3", 0)
	want("three", 1, "systemctl restart unibus-nats, on n1")
}
