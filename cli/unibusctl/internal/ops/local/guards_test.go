//go:build linux

package local

import (
	"net"
	"strings"
	"testing"
)

func TestTrustedOwners(t *testing.T) {
	for ids, want := range map[[2]int]bool{{1000, 1000}: true, {0, 65532}: true, {0, 0}: true, {1001, 1000}: false, {1000, 0}: false} {
		if isTrustedOwner(ids[0], ids[1]) != want {
			t.Errorf("owner %d, caller %d: want %t", ids[0], ids[1], want)
		}
	}
}

// A supervisor whose start fails stops only what it has started itself.
func TestFailedForegroundStartLeavesOthersRunning(t *testing.T) {
	c := configuredCluster(t)
	useScript(t, c, "exit 0")
	earlier, own := launchIdle(t, c.LogFile("n1", Membership)), launchIdle(t, c.LogFile("n2", Membership))
	c.state.Processes[ProcessKey("n1", Membership)] = earlier
	supervisor, err := c.BecomeSupervisor()
	must(t, err)
	c.state.Processes[ProcessKey("n2", Membership)] = own
	must(t, c.saveState())

	must(t, supervisor.Close(t.Context()))
	if !earlier.IsAlive() || own.IsAlive() {
		t.Errorf("the earlier process runs: %t; the supervisor's own: %t", earlier.IsAlive(), own.IsAlive())
	}
}

func TestTakenPortIsRejected(t *testing.T) {
	c := configuredCluster(t)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer l.Close() //nolint:errcheck // nothing was accepted
	ports := StandardPorts(0)
	ports[0].NATS = l.Addr().(*net.TCPAddr).Port
	if err := c.CheckPortsFree(Addresses{Ports: ports}); err == nil || !strings.Contains(err.Error(), "is taken") {
		t.Errorf("got %v", err)
	}
}
