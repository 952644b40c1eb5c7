package doctor

import (
	"slices"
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

func TestOutsideAddressesIncludeTheHostsOnlyForALocalNode(t *testing.T) {
	host := []string{"192.0.2.1", "192.0.2.2"}
	for name, c := range map[string]struct{ node, want []string }{
		"remote node":      {[]string{"192.0.2.9", "n1.example"}, []string{"192.0.2.9", "n1.example"}},
		"node on loopback": {[]string{"127.0.0.1"}, host},
		"node on the host": {[]string{"192.0.2.2", "n1.example"}, []string{"192.0.2.2", "n1.example", "192.0.2.1", "192.0.2.2"}},
	} {
		if got := outsideAddresses(c.node, host); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
