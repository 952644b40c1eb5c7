package nodes

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// joinLocal invites a user to the room ops, and returns their home directory.
func joinLocal(r *cluster.LocalRunner, handle string) string {
	r.T.Helper()
	home := r.T.TempDir()
	invite := r.CLI(r.Home, 0, "", "invite", "create", "--handle", handle, "--room", "ops")
	line := regexp.MustCompile(`(?m)^unibusctl (join .*)`).FindStringSubmatch(invite)
	if line == nil {
		r.T.Fatalf("no command in: %s", invite)
	}
	r.CLI(home, 0, "", strings.Fields(line[1])...)
	return home
}

func waitHealthy(r *cluster.LocalRunner, what string) {
	r.T.Helper()
	cluster.WaitFor(r.T, 2*time.Minute, what, func() error {
		if res := r.Run(r.T.Context(), "status"); res.Code != 0 {
			return errors.New(res.Stdout + res.Stderr)
		}
		return nil
	})
}

// In the foreground the cluster serves as soon as status says so, replaces processes that end, refuses a second up, and ends
// with down. Under a new name it keeps its data, its users and the operator's settings.
func TestLocalClusterForeground(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	r := cluster.NewLocalRunner(t)
	var log cluster.Buffer
	supervisor := r.CLICommand(r.Home, "local", "up", "--foreground")
	supervisor.Stderr = &log
	if err := supervisor.Start(); err != nil {
		t.Fatal(err)
	}
	wait := sync.OnceValue(supervisor.Wait)
	t.Cleanup(func() { _ = supervisor.Process.Signal(syscall.SIGTERM); _ = wait(); t.Log(&log) })
	cluster.WaitReady(t, 2*time.Minute, "the first start", func() error { // the nodes are healthy before there is an admin
		if !strings.Contains(log.String(), "The cluster is up") {
			return errors.New(log.String())
		}
		return nil
	})
	r.Must(0, "status")
	r.CLI(r.Home, 0, "", "room", "create", "ops", "--durable")
	bob := joinLocal(r, "bob")
	r.CLI(bob, 0, "", "pub", "ops", "first-message")
	if !strings.Contains(log.String(), "not highly available") {
		t.Error("it does not say that one machine is not highly available")
	}
	r.CLI(r.Home, 1, "already runs in the foreground", "local", "up")
	r.CLI(r.Home, 1, "already runs in the foreground", "local", "up", "--foreground")

	before := r.Processes()
	for _, name := range []string{"n1/nats", "n2/membership"} {
		if err := before[name].Signal(syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
	}
	cluster.WaitFor(t, time.Minute, "the killed processes to be replaced and reaped", func() error {
		for _, name := range []string{"n1/nats", "n2/membership"} {
			if _, err := os.Stat(fmt.Sprint("/proc/", before[name].PID)); err == nil || !r.Processes()[name].Alive() {
				return errors.New(name)
			}
		}
		return nil
	})
	waitHealthy(r, "the restarted processes")

	// A server that its node has halted stays down until the node resumes it, which it does by itself.
	r.CLI(r.Home, 0, "stop n3/nats", "local", "node", "server", "n3", "stop")
	cluster.Hold(t, 2*time.Second, "the halted server to stay down", func() error {
		if r.Processes()["n3/nats"].Alive() {
			return errors.New("it runs")
		}
		return nil
	})
	waitHealthy(r, "the halted server")

	running := r.Processes()
	r.CLI(r.Home, 0, "Stopped", "local", "down")
	if err := wait(); err != nil {
		t.Errorf("the supervisor after down: %v", err)
	}
	for name, p := range running {
		if p.Alive() {
			t.Errorf("%s runs after down", name)
		}
	}

	appendTo(t, filepath.Join(r.Dir, "nodes.env"), "STORAGE_GB=20\r\n")
	appendTo(t, filepath.Join(r.Dir, "membership.env"), "UNIBUS_MAX_WEBSOCKETS=7\r\n")
	r.CLI(r.Home, 0, "https://localhost:", "local", "up", "--host", "localhost", "--listen", "0.0.0.0")
	r.CLI(r.Home, 0, "nothing to do", "local", "up")
	r.CLI(r.Home, 0, "https://localhost:", "invite", "create", "--handle", "carol")
	r.CLI(bob, 0, "first-message", "history", "ops")
	for file, want := range map[string]string{
		filepath.Join(r.Dir, "n2/etc/nats/conf.d/jetstream.conf"):           "20GB",
		filepath.Join(r.Dir, "n2/etc/nats/node.conf"):                       `listen: "0.0.0.0:`,
		filepath.Join(r.Dir, "n1/etc/nats/node.conf"):                       `ROUTE_LISTEN: "127.0.0.1:`,
		fmt.Sprintf("/proc/%d/environ", r.Processes()["n2/membership"].PID): "UNIBUS_MAX_WEBSOCKETS=7\x00",
	} {
		if text, err := os.ReadFile(file); err != nil || !strings.Contains(string(text), want) {
			t.Errorf("%s lacks %q: %v", file, want, err)
		}
	}
	appendTo(t, filepath.Join(r.Dir, "nodes.env"), "a mistake\n")
	r.CLI(r.Home, 0, "Stopped", "local", "down")
}

func appendTo(t *testing.T, file, text string) {
	t.Helper()
	old, _ := os.ReadFile(file) // it may be new
	if err := os.WriteFile(file, append(old, text...), 0o600); err != nil {
		t.Fatal(err)
	}
}

// up takes over the running cluster that make up of a release has started, with its users and messages.
func TestLocalClusterOfARelease(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	r := cluster.NewLocalRunner(t)
	today := r.Bin
	r.Bin = cluster.Released(t, cluster.Release12b)
	r.Must(0, "up")
	r.CLI(r.Home, 0, "", "room", "create", "ops", "--durable")
	bob := joinLocal(r, "bob")
	r.CLI(bob, 0, "", "room", "pub", "ops", "old-message")
	before := r.Processes()

	r.Bin = today
	r.Must(0, "status")
	r.CLI(r.Home, 0, "", "local", "up")
	for name, p := range before {
		if p.Alive() {
			t.Errorf("%s of the release still runs", name)
		}
	}
	r.CLI(bob, 0, "old-message", "history", "ops")
	r.Env = slices.DeleteFunc(r.Env, func(v string) bool { return strings.HasPrefix(v, "UNIBUS_RUN_DIR=") })
	r.CLI(r.Home, 0, "healthy", "local", "status") // it finds the cluster of the profile local
	r.Env = append(r.Env, "UNIBUS_RUN_DIR="+r.Dir)
}

// A single-machine cluster can return to the previous release by the manual's steps, and keeps the messages that the newer
// release has stored.
func TestLocalClusterRollsBack(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	r := cluster.NewLocalRunner(t)
	today, previous := r.Bin, cluster.Released(t, cluster.Release12b)
	r.Bin = previous
	r.CLI(r.Home, 0, "", "local", "up")
	r.CLI(r.Home, 0, "", "room", "create", "ops", "--durable")

	r.Bin = today
	r.CLI(r.Home, 0, "", "local", "up")
	r.CLI(r.Home, 0, "", "room", "pub", "ops", "after-the-upgrade")
	r.CLI(r.Home, 0, "", "local", "down")

	r.Bin = previous
	r.CLI(r.Home, 0, "", "local", "up")
	r.CLI(r.Home, 0, "after-the-upgrade", "history", "ops")
	r.CLI(r.Home, 0, "", "room", "pub", "ops", "after-the-rollback")
}

// The certificates follow the public name, and keep an earlier one for those who have joined under it.
func TestLocalCertificatesFollowTheHost(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	r := cluster.NewLocalRunner(t)
	for _, host := range []string{"old.corp.net", "new.corp.net"} {
		r.Env = append(r.Env, "UNIBUS_LOCAL_HOST="+host)
		r.Must(0, "render")
	}
	text, err := os.ReadFile(filepath.Join(r.Dir, "n3/etc/tls/api.crt"))
	if err != nil {
		t.Fatal(err)
	}
	block, _ := pem.Decode(text)
	cert, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		t.Fatal(err)
	}
	for _, host := range []string{"old.corp.net", "new.corp.net", "127.0.0.1"} {
		if err := cert.VerifyHostname(host); err != nil {
			t.Error(err)
		}
	}
	r.CLI(r.Home, 0, "", "config", "check", "--dir", filepath.Join(r.Dir, "n3/etc"), "--nats-server", filepath.Join(r.Bin, "nats-server"))
}
