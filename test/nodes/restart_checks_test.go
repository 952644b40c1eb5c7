package nodes

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"unibus.internal/internal/health/condition"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

const (
	unparsableSetting = "max_payload: {"
	criticalSetting   = "authorization { timeout: 30 }" // nats-server accepts it, and then rejects every user
)

// writeLocalConf replaces the local.conf of a node of a single-machine cluster, and returns its path.
func writeLocalConf(r *cluster.LocalRunner, node, text string) string {
	r.T.Helper()
	path := filepath.Join(r.Dir, node, "etc/nats/conf.d/local.conf")
	team.NoError(r.T, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// No command stops a server whose local.conf is broken, and none reports success for a server that has exited.
func TestCommandsCheckLocalConfBeforeARestart(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	r := cluster.NewLocalRunner(t)
	run := func(code int, want, line string) {
		t.Helper()
		r.CLI(r.Home, code, want, strings.Fields(line)...)
	}
	run(0, "", "local up")
	run(0, "", "room create ops --durable")
	before := r.Processes()

	target := filepath.Join(t.TempDir(), "nodes.env")
	team.NoError(t, os.WriteFile(target, []byte(inventoryForGrowth(t, r)), 0o600))
	for _, text := range []string{unparsableSetting, criticalSetting} {
		path := writeLocalConf(r, "n1", text)
		run(1, path, "local restart n1")
		run(3, path, "cluster refill n1 --anyway --yes")
		run(1, path, "local node replace n1 ROOM_ops")
		run(3, path, "cluster recover n2 --stream ROOM_ops --yes")
		run(1, path, "local grow --yes --inventory "+target)
	}
	writeLocalConf(r, "n1", "")
	natsConf := filepath.Join(r.Dir, "nats.conf")
	team.NoError(t, os.WriteFile(natsConf, []byte(criticalSetting), 0o600))
	run(1, natsConf, "local grow --yes --inventory "+target)
	team.NoError(t, os.Remove(natsConf))
	for name, p := range before {
		if !p.Alive() {
			t.Errorf("a rejected command has stopped %s", name)
		}
	}

	// This line passes every check, but stops the server. It must not reach a second one.
	fatal := fmt.Sprintf("log_file: %q", filepath.Join(r.Dir, "absent", "nats.log"))
	writeLocalConf(r, "n1", fatal)
	writeLocalConf(r, "n2", fatal)
	run(3, "nats-server of n1 exited (server log: error opening file", "local restart n1")
	run(1, "while another server is down", "local restart n2")

	writeLocalConf(r, "n1", "max_payload: 2MB")
	writeLocalConf(r, "n2", "")
	run(0, "Restarted n1", "local restart n1")
	run(0, "", "cluster wait")
}

// inventoryForGrowth returns the local cluster's inventory, with hosts that can't be resolved.
func inventoryForGrowth(t *testing.T, r *cluster.LocalRunner) string {
	t.Helper()
	local, err := os.ReadFile(filepath.Join(r.Dir, "nodes.env"))
	team.NoError(t, err)

	var target strings.Builder
	for line := range strings.Lines(string(local)) {
		if !strings.HasPrefix(line, "NODE_") {
			target.WriteString(line)
		}
	}
	for i := 1; i <= 3; i++ {
		fmt.Fprintf(&target, "NODE_%[1]d=\"n%[1]d ssh=n%[1]d.invalid public=n%[1]d.invalid private=10.0.0.%[1]d\"\n", i)
	}
	return target.String()
}

// A repair waits while the server couldn't start again, and the supervisor doesn't start a crashed server with a critical
// setting. Both continue once the file is corrected.
func TestAutomaticRestartsWaitForAValidLocalConf(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	r := cluster.NewLocalRunner(t)
	var log cluster.Buffer
	supervisor := r.CLICommand(r.Home, "local", "up", "--foreground")
	supervisor.Stderr = &log
	team.NoError(t, supervisor.Start())
	wait := sync.OnceValue(supervisor.Wait)
	t.Cleanup(func() { _ = supervisor.Process.Signal(syscall.SIGTERM); _ = wait(); t.Log(&log) })
	hasLogged := func(text string) func() error {
		return func() error {
			if !strings.Contains(log.String(), text) {
				return errors.New(log.String())
			}
			return nil
		}
	}
	waitForNewServer := func(old cluster.Process) {
		t.Helper()
		cluster.WaitFor(t, 3*time.Minute, "a new server on n3", func() error {
			if now := r.Processes()["n3/nats"]; now.PID == old.PID || !now.Alive() {
				return errors.New("it hasn't started")
			}
			return nil
		})
		r.CLI(r.Home, 0, "", "cluster", "wait")
	}
	cluster.WaitReady(t, 3*time.Minute, "the first start", hasLogged("The cluster is up"))

	r.CLI(r.Home, 0, "", "room", "create", "ops", "--durable")
	for _, text := range []string{"the first", "the second", "the third"} {
		r.CLI(r.Home, 0, "", "pub", "ops", text)
	}
	server := r.Processes()["n3/nats"]
	writeLocalConf(r, "n3", unparsableSetting)
	r.EditStreamFile("BUS", "ROOM_ops", "the second", func(data []byte, at int) []byte { data[at] ^= 1; return data })
	cluster.WaitFor(t, 3*time.Minute, "n3 to report that its repair waits", func() error {
		if !server.Alive() {
			t.Fatal("the repair has stopped a server that can't start again")
		}
		if status, _ := runShell(r, "unibusctl status --json"); !strings.Contains(status, string(condition.RepairFailed)) {
			return errors.New(status)
		}
		return nil
	})
	writeLocalConf(r, "n3", "")
	waitForNewServer(server)

	server = r.Processes()["n3/nats"]
	path := writeLocalConf(r, "n3", criticalSetting)
	team.NoError(t, server.Signal(syscall.SIGKILL))
	cluster.WaitFor(t, time.Minute, "the supervisor to name the file", hasLogged(path+":1"))
	if r.Processes()["n3/nats"].Alive() {
		t.Error("the server was started without its auth callout")
	}
	writeLocalConf(r, "n3", "")
	waitForNewServer(server)

	// Under a supervisor, too, local restart notices a server that exits.
	writeLocalConf(r, "n3", fmt.Sprintf("log_file: %q", filepath.Join(r.Dir, "absent", "nats.log")))
	r.CLI(r.Home, 3, "nats-server of n3 exited", "local", "restart", "n3")
	writeLocalConf(r, "n3", "")
	r.CLI(r.Home, 0, "Restarted n3", "local", "restart", "n3")
}
