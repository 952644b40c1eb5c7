package nodes

import (
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/healthz"
)

// A warning must not stop the rollout that would end it.
func TestWarningsLeaveTheGateOpen(t *testing.T) {
	for name, spoil := range map[string]func(*healthz.Overview){
		"congestion": func(o *healthz.Overview) {
			o.Links = []bus.LinkFault{{From: "n1", To: "n2", State: bus.LinkCongested}}
		},
		"another configuration": func(o *healthz.Overview) { o.Nodes[0].Problems = 1 },
	} {
		overview := &healthz.Overview{Size: 3}
		var health []Health
		for _, node := range []string{"n1", "n2", "n3"} {
			overview.Nodes = append(overview.Nodes, healthz.Node{Node: node, Status: "serves"})
			health = append(health, Health{Node: node, Reached: true, Ready: true, Overview: overview})
		}
		check := func() int { return Assess(Evidence{Health: health}, time.Now()).Check().Code }
		before := check()
		spoil(overview)
		if before != 0 || check() != 1 {
			t.Errorf("%s: the check goes from %d to %d, want from 0 to 1", name, before, check())
		}
		if gate := EvaluateHealth(health, nil, nil); gate.Code != 0 {
			t.Errorf("%s: the gate sees %+v", name, gate)
		}
	}
}
