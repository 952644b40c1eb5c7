package node

import (
	"slices"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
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
				{Node: "n1", Able: true, lastSeen: now.Add(-silence)},
				{Node: other, Able: true, lastSeen: now},
			}})
		}
	}
	if want := []string{"n2 node.failed", "n2 node.back"}; !slices.Equal(written, want) {
		t.Errorf("the audit log has %q, want %q", written, want)
	}
}

// A node that was without its server does not write that the others are back.
func TestOwnReturnIsNoReturnOfAPeer(t *testing.T) {
	audit := func(e bus.AuditEntry) { t.Errorf("the audit log has %q", e.Detail) }
	n := &Node{cfg: Config{Node: "n2", Audit: audit}, auditedStatus: map[string]bus.NodeStatus{}}
	now := time.Now()
	first := protocol.NodeReport{Node: "n1", Able: true}
	n.auditPeerChanges(healthInput{now: now, peers: []peer{{NodeReport: first, lastSeen: now.Add(-time.Minute)}}})
	now = now.Add(3 * time.Second)
	n.auditPeerChanges(healthInput{now: now, operational: true, peers: []peer{{NodeReport: first, lastSeen: now}}})
}

// A node writes once why it has restarted its server. It claims neither a stop that has had no effect, nor one by somebody else.
func TestOwnRestartIsAudited(t *testing.T) {
	for _, c := range []struct {
		reason, server string
		want           []string
	}{
		{frozenText, "new", []string{"n3: its nats-server was stopped: it was frozen"}},
		{frozenText, "old", nil},
		{"", "new", nil},
	} {
		var written []string
		audit := func(e bus.AuditEntry) { written = append(written, e.Detail) }
		n := &Node{cfg: Config{Node: "n3", Audit: audit}, supervisor: &supervisor{}}
		step := func(reason, server string) {
			n.supervisor.stopReason = reason
			n.auditRestart(protocol.NodeReport{Able: server != ""}, func() string { return server })
		}
		step("", "old")
		step(c.reason, "")
		step("", c.server)
		step("", c.server)
		if !slices.Equal(written, c.want) {
			t.Errorf("the audit log has %q, want %q", written, c.want)
		}
	}
}
