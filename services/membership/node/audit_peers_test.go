package node

import (
	"slices"
	"testing"
	"time"

	"unibus.internal/bus"
)

// Exactly one node writes that the first node has failed, and that it is back.
func TestReturnOfTheFirstNodeIsAudited(t *testing.T) {
	now := time.Now()
	var written []string
	for self, other := range map[string]string{"n2": "n3", "n3": "n2"} {
		audit := func(e bus.AuditEntry) { written = append(written, self+" "+e.Action) }
		n := &Node{cfg: Config{Node: self, Audit: audit}, auditedStatus: map[string]bus.NodeStatus{}}
		for _, silence := range []time.Duration{time.Hour, 0} {
			n.auditPeerChanges(healthInput{now: now, operational: true, peers: []peer{
				{NodeReport: bus.NodeReport{Node: "n1", Able: true}, lastSeen: now.Add(-silence)},
				{NodeReport: bus.NodeReport{Node: other, Able: true}, lastSeen: now},
			}})
		}
	}
	if want := []string{"n2 node.failed", "n2 node.back"}; !slices.Equal(written, want) {
		t.Errorf("the audit log has %q, want %q", written, want)
	}
}
