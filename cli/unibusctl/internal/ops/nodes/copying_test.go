package nodes

import (
	"errors"
	"slices"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/healthz"
)

func healthWith(node string, n3 healthz.Node) Health {
	n3.Node, n3.Status = "n3", bus.NodeServing
	all := []healthz.Node{{Node: "n1", Status: bus.NodeServing}, {Node: "n2", Status: bus.NodeServing}, n3}
	return Health{Node: node, Reached: true, Ready: true, Overview: &healthz.Overview{Size: 3, Nodes: all}}
}

// A node's own word about its copy counts, before its peers know of it and against an older report.
func TestCopyBesideOtherNodes(t *testing.T) {
	copying := healthz.Node{Problems: 1, Copying: &bus.CopyProgress{Bytes: 12 << 30, TotalBytes: 100 << 30}}
	const warning = "WARNING: n3 is copying, 12.0 of 100.0 GiB; next: unibusctl cluster wait --timeout 1h"
	for name, c := range map[string]struct {
		e    Evidence
		want string
	}{
		"n1 is behind":      {Evidence{Health: []Health{healthWith("n1", healthz.Node{}), healthWith("n3", copying)}}, warning},
		"a deep check":      {Evidence{Health: []Health{healthWith("n1", copying)}, IsDeep: true}, warning},
		"it has just ended": {Evidence{Health: []Health{healthWith("n1", copying), healthWith("n3", healthz.Node{})}}, "OK: 3 of 3 nodes are ready"},
	} {
		if got := Assess(c.e, time.Now()).Check().Line; got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
	if why := healthWith("n3", healthz.Node{Starting: true}).DescribeIncomplete(); why == "" {
		t.Error("a node that has not looked at its replicas counts as complete")
	}
}

// The gate learns of each warning that may be about a replica, and of no other.
func TestReplicaWarnings(t *testing.T) {
	for name, c := range map[string]struct {
		n3     healthz.Node
		except string
		want   []string
	}{
		"none":          {healthz.Node{}, "", nil},
		"a certificate": {healthz.Node{Problems: 1, Unrelated: 1}, "", nil},
		"a copy":        {healthz.Node{Problems: 1, Copying: &bus.CopyProgress{}}, "", nil},
		"the next node": {healthz.Node{Problems: 1}, "n3", nil},
		"a short replica": {
			healthz.Node{Problems: 1}, "", []string{"n3 reports 1 problem that may be about its replicas; next: unibusctl cluster status"},
		},
	} {
		if got := DescribeReplicaWarnings([]Health{healthWith("n1", c.n3), healthWith("n3", c.n3)}, c.except); !slices.Equal(got, c.want) {
			t.Errorf("%s: %q", name, got)
		}
	}
}

// Who waits for a fault to heal reads no alarm, and no advice to repair.
func TestWaitRaisesNoAlarm(t *testing.T) {
	health := []Health{healthWith("n1", healthz.Node{})}
	if got := DescribeWait(health, nil, map[string]error{"A": errors.New("timeout")}); got != "stream A accepts no writes: timeout" {
		t.Errorf("a failed write: %q", got)
	}
	broken := StreamHealth{Error: "stream A has no leader; fix: unibusctl --direct cluster repair A --dry-run"}
	if got := DescribeWait(health, []StreamHealth{broken}, nil); got != "stream A has no leader" {
		t.Errorf("a broken stream: %q", got)
	}
}
