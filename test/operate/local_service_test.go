package operate

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"os/exec"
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

// ctlCommand returns unibusctl for the user with this home directory.
func (r *localRunner) ctlCommand(home string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(context.WithoutCancel(r.t.Context()), filepath.Join(r.bin, "unibusctl"), args...)
	cmd.Env = append(slices.Clone(r.env), "HOME="+home, "XDG_CONFIG_HOME="+filepath.Join(home, ".config")) // without it, join writes to the real home
	return cmd
}

// ctl runs unibusctl, which must exit with this code and print these words. It returns the output.
func (r *localRunner) ctl(home string, code int, words string, args ...string) string {
	r.t.Helper()
	cmd := r.ctlCommand(home, args...)
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != code || !strings.Contains(string(out), words) {
		r.t.Errorf("unibusctl %s: %v, want exit %d and %q:\n%s", strings.Join(args, " "), err, code, words, out)
	}
	return string(out)
}

// join invites a user to the room ops, and returns their home directory.
func (r *localRunner) join(handle string) string {
	r.t.Helper()
	home := r.t.TempDir()
	invite := r.ctl(r.home, 0, "", "invite", "create", "--handle", handle, "--room", "ops")
	line := regexp.MustCompile(`(?m)^unibusctl (join .*)`).FindStringSubmatch(invite)
	if line == nil {
		r.t.Fatalf("no command in: %s", invite)
	}
	r.ctl(home, 0, "", strings.Fields(line[1])...)
	return home
}

func (r *localRunner) waitHealthy(what string) {
	r.t.Helper()
	cluster.WaitFor(r.t, 2*time.Minute, what, func() error {
		if res := r.run(r.t.Context(), "status"); res.Code != 0 {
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
	r := newLocalRunner(t)
	var log cluster.Buffer
	supervisor := r.ctlCommand(r.home, "local", "up", "--foreground")
	supervisor.Stderr = &log
	if err := supervisor.Start(); err != nil {
		t.Fatal(err)
	}
	wait := sync.OnceValue(supervisor.Wait)
	t.Cleanup(func() { _ = supervisor.Process.Signal(syscall.SIGTERM); _ = wait(); t.Log(&log) })
	cluster.WaitFor(t, 2*time.Minute, "the first start", func() error { // the nodes are healthy before there is an admin
		if !strings.Contains(log.String(), "The cluster is up") {
			return errors.New(log.String())
		}
		return nil
	})
	r.must(0, "status")
	r.ctl(r.home, 0, "", "room", "create", "ops", "--durable")
	bob := r.join("bob")
	r.ctl(bob, 0, "", "pub", "ops", "first-message")
	if !strings.Contains(log.String(), "not highly available") {
		t.Error("it does not say that one machine is not highly available")
	}
	r.ctl(r.home, 1, "already runs in the foreground", "local", "up")
	r.ctl(r.home, 1, "already runs in the foreground", "local", "up", "--foreground")

	before := r.processes()
	for _, name := range []string{"n1/nats", "n2/membership"} {
		if err := before[name].Signal(syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
	}
	cluster.WaitFor(t, time.Minute, "the killed processes to be replaced and reaped", func() error {
		for _, name := range []string{"n1/nats", "n2/membership"} {
			if _, err := os.Stat(fmt.Sprint("/proc/", before[name].PID)); err == nil || !r.processes()[name].Alive() {
				return errors.New(name)
			}
		}
		return nil
	})
	r.waitHealthy("the restarted processes")

	// A server that its node has halted stays down until the node resumes it, which it does by itself.
	r.ctl(r.home, 0, "stop n3/nats", "local", "node", "server", "n3", "stop")
	cluster.Hold(t, 2*time.Second, "the halted server to stay down", func() error {
		if r.processes()["n3/nats"].Alive() {
			return errors.New("it runs")
		}
		return nil
	})
	r.waitHealthy("the halted server")

	running := r.processes()
	r.ctl(r.home, 0, "Stopped", "local", "down")
	if err := wait(); err != nil {
		t.Errorf("the supervisor after down: %v", err)
	}
	for name, p := range running {
		if p.Alive() {
			t.Errorf("%s runs after down", name)
		}
	}

	appendTo(t, filepath.Join(r.dir, "nodes.env"), "STORAGE_GB=20\r\n")
	appendTo(t, filepath.Join(r.dir, "membership.env"), "UNIBUS_MAX_WEBSOCKETS=7\r\n")
	r.ctl(r.home, 0, "https://localhost:", "local", "up", "--host", "localhost", "--listen", "0.0.0.0")
	r.ctl(r.home, 0, "nothing to do", "local", "up")
	r.ctl(r.home, 0, "https://localhost:", "invite", "create", "--handle", "carol")
	r.ctl(bob, 0, "first-message", "history", "ops")
	for file, want := range map[string]string{
		filepath.Join(r.dir, "n2/etc/nats/conf.d/jetstream.conf"):           "20GB",
		filepath.Join(r.dir, "n2/etc/nats/node.conf"):                       `listen: "0.0.0.0:`,
		filepath.Join(r.dir, "n1/etc/nats/node.conf"):                       `ROUTE_LISTEN: "127.0.0.1:`,
		fmt.Sprintf("/proc/%d/environ", r.processes()["n2/membership"].PID): "UNIBUS_MAX_WEBSOCKETS=7\x00",
	} {
		if text, err := os.ReadFile(file); err != nil || !strings.Contains(string(text), want) {
			t.Errorf("%s lacks %q: %v", file, want, err)
		}
	}
	appendTo(t, filepath.Join(r.dir, "nodes.env"), "a mistake\n")
	r.ctl(r.home, 0, "Stopped", "local", "down")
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
	tier.Slow(t, tier.Area("upgrades"))
	t.Parallel()
	r := newLocalRunner(t)
	today := r.bin
	r.bin = cluster.Released(t, cluster.Release7)
	r.must(0, "up")
	r.ctl(r.home, 0, "", "room", "create", "ops", "--durable")
	bob := r.join("bob")
	r.ctl(bob, 0, "", "room", "pub", "ops", "old-message")
	before := r.processes()

	r.bin = today
	r.must(0, "status")
	r.ctl(r.home, 0, "unibusctl cluster rollout finish", "local", "up")
	for name, p := range before {
		if p.Alive() {
			t.Errorf("%s of the release still runs", name)
		}
	}
	r.ctl(r.home, 0, "", "cluster", "rollout", "finish", "--yes")
	r.ctl(bob, 0, "old-message", "history", "ops")
	r.env = slices.DeleteFunc(r.env, func(v string) bool { return strings.HasPrefix(v, "UNIBUS_RUN_DIR=") })
	r.ctl(r.home, 0, "healthy", "local", "status") // it finds the cluster of the profile local
	r.env = append(r.env, "UNIBUS_RUN_DIR="+r.dir)
}

// The certificates follow the public name, and keep an earlier one for those who have joined under it.
func TestLocalCertificatesFollowTheHost(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	r := newLocalRunner(t)
	for _, host := range []string{"old.corp.net", "new.corp.net"} {
		r.env = append(r.env, "UNIBUS_LOCAL_HOST="+host)
		r.must(0, "render")
	}
	text, err := os.ReadFile(filepath.Join(r.dir, "n3/etc/tls/api.crt"))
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
	r.ctl(r.home, 0, "", "config", "check", "--dir", filepath.Join(r.dir, "n3/etc"), "--nats-server", filepath.Join(r.bin, "nats-server"))
}
