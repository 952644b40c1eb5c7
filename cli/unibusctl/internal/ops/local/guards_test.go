//go:build linux

package local

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/local/proc"
)

func TestTrustedOwners(t *testing.T) {
	for ids, want := range map[[2]int]bool{{1000, 1000}: true, {0, 65532}: true, {0, 0}: true, {1001, 1000}: false, {1000, 0}: false} {
		if isTrustedOwner(ids[0], ids[1]) != want {
			t.Errorf("owner %d, caller %d: want %t", ids[0], ids[1], want)
		}
	}
}

func TestFailedForegroundStartLeavesOthersRunning(t *testing.T) {
	c := configuredCluster(t)
	sleep, err := exec.LookPath("sleep")
	must(t, err)
	sleep, err = filepath.EvalSymlinks(sleep)
	must(t, err)
	c.programs = map[Service]string{NATSServer: sleep, AuthCallout: sleep, Membership: sleep}
	p, err := proc.Command{Path: sleep, Args: []string{"1000"}, Log: filepath.Join(t.TempDir(), "log")}.Launch()
	must(t, err)
	defer p.Signal(syscall.SIGKILL)          //nolint:errcheck // it ends by itself too
	must(t, poll(t.Context(), func() error { // the kernel renames a process at the end of its exec
		if now, _, err := proc.Inspect(p.PID); err != nil || now.Exe != filepath.Base(sleep) {
			return os.ErrNotExist
		}
		return nil
	}))
	must(t, c.LoadState())
	c.state.Processes[processKey("n1", Membership)] = p
	must(t, c.saveState())

	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer l.Close() //nolint:errcheck // nothing was accepted
	ports := []inventory.Ports{c.Inventory.Nodes[0].Ports, c.Inventory.Nodes[1].Ports, c.Inventory.Nodes[2].Ports}
	ports[0].NATS = l.Addr().(*net.TCPAddr).Port
	err = c.Supervise(t.Context(), UpOptions{Ports: ports}, nil)
	if err == nil || !strings.Contains(err.Error(), "is taken") || !p.IsAlive() {
		t.Errorf("%v; the earlier process runs: %t", err, p.IsAlive())
	}
}
