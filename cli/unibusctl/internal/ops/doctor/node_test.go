package doctor

import (
	"testing"

	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/health/healthz"
)

func TestWrongClockIsKnownByItsCode(t *testing.T) {
	overview := &healthz.Overview{Nodes: []healthz.Node{{Node: "n1"}, {Node: "n2", WrongClock: true}}}
	for _, c := range []struct {
		health nodes.Health
		want   bool
	}{
		{nodes.Health{Node: "n1", Error: "room timeclock has lost messages", Overview: overview}, false},
		{nodes.Health{Node: "n2", Error: "in other words", Overview: overview}, true},
		{nodes.Health{Node: "n3", Code: condition.ClockWrong, Error: "its clock is 5s ahead of n1 and n2"}, true},
	} {
		if hasWrongClock(c.health) != c.want {
			t.Errorf("%s: want %t", c.health.Error, c.want)
		}
	}
}

func TestFailedSSHProvesNoRefusal(t *testing.T) {
	if ignoreRejection(remote.ErrNoTunnel) == nil {
		t.Error("a failure of ssh looks like a refusal")
	}
}
