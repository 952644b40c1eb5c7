//go:build linux

package local

import (
	"bytes"
	"crypto/rand"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/local/proc"
	"unibus.internal/cli/unibusctl/internal/term"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// configuredCluster returns a cluster with keys and configuration, but without processes.
func configuredCluster(t *testing.T) *Cluster {
	t.Helper()
	console := &term.Console{Err: term.NewScreen(io.Discard), Clock: time.Now, Env: func(string) string { return "" }}
	c, err := Open(console, Options{Dir: t.TempDir(), Rand: rand.Reader})
	must(t, err)
	must(t, c.SaveOptions(Addresses{}))
	must(t, c.Configure(t.Context()))
	return c
}

func TestStartCommandIsOnlyForLocalClusters(t *testing.T) {
	c := configuredCluster(t)
	must(t, c.saveState())
	link := filepath.Join(t.TempDir(), "local")
	must(t, os.Symlink(c.Dir, link))
	if got := Find(c.Console, link).StartCommand(); !strings.HasPrefix(got, "unibusctl local up --dir ") || strings.Contains(got, link) {
		t.Errorf("for the profile of a local cluster: %q", got)
	}
	if got := Find(c.Console, t.TempDir()); got != nil {
		t.Errorf("for another profile: %s", got.Dir)
	}
}

// After a reboot, or when a pid is reused, a listed process is somebody else's and gets no signal.
func TestStaleProcessesAreLeftAlone(t *testing.T) {
	sleep, err := exec.LookPath("sleep")
	must(t, err)
	sleep, err = filepath.EvalSymlinks(sleep)
	must(t, err)
	p, err := proc.Command{Path: sleep, Args: []string{"1000"}, Log: filepath.Join(t.TempDir(), "log")}.Launch()
	must(t, err)
	defer p.Signal(syscall.SIGKILL)          //nolint:errcheck // it ends by itself too
	must(t, Poll(t.Context(), func() error { // the kernel renames a process at the end of its exec
		if now, _, err := proc.Inspect(p.PID); err != nil || now.Exe != filepath.Base(sleep) {
			return os.ErrNotExist
		}
		return nil
	}))
	reused, otherProgram := p, p
	reused.Start--
	otherProgram.Exe = "/usr/lib/unibus/nats-server"
	for name, tt := range map[string]struct {
		listed  proc.Process
		isAlive bool
	}{
		"the process itself":              {p, true},
		"a reused pid":                    {reused, false},
		"the same pid and time, rebooted": {otherProgram, false},
	} {
		s := state{Processes: map[string]proc.Process{"n1/nats": tt.listed}, Supervisor: tt.listed}
		s.forgetForeignProcesses()
		if s.Processes["n1/nats"].IsAlive() != tt.isAlive || s.Supervisor.IsAlive() != tt.isAlive {
			t.Errorf("%s: alive is not %t", name, tt.isAlive)
		}
	}
}

// A certificate that expires soon is replaced on the node, and a fresh one is not.
func TestCertificatesAreRenewed(t *testing.T) {
	c := configuredCluster(t)
	read := func() []byte {
		data, err := os.ReadFile(c.Path("n2", "etc", "tls", "server.crt"))
		must(t, err)
		return data
	}
	first := read()
	for _, tt := range []struct {
		days      int
		isRenewed bool
	}{{300, false}, {380, true}} {
		c.Console.(*term.Console).Clock = func() time.Time { return time.Now().AddDate(0, 0, tt.days) }
		must(t, (&Supervisor{Cluster: c}).renewCertificates())
		if isRenewed := !bytes.Equal(read(), first); isRenewed != tt.isRenewed {
			t.Errorf("after %d days: renewed is %t", tt.days, isRenewed)
		}
	}
	second := read()
	c.Console.(*term.Console).Clock = func() time.Time { return time.Now().AddDate(3, 0, 0) }
	must(t, c.Configure(t.Context()))
	if bytes.Equal(read(), second) {
		t.Error("up keeps an expired certificate")
	}
}

// An automatic renewal reloads the servers, so it must skip one whose local.conf has been edited, and say so.
func TestRenewalLoadsNoEditedLocalConf(t *testing.T) {
	c := configuredCluster(t)
	server := exec.CommandContext(t.Context(), "sleep", "600")
	must(t, server.Start())
	t.Cleanup(func() { _ = server.Wait() })
	running, _, err := proc.Inspect(server.Process.Pid)
	must(t, err)
	c.state.Processes = map[string]proc.Process{ProcessKey("n2", NATSServer): running}
	c.ServerConfs().saveLoadedConf("n2")
	must(t, os.WriteFile(c.ServerConfs().localConfFile("n2"), []byte("allow_non_tls: true\n"), 0o600))
	must(t, (&Supervisor{Cluster: c}).renewCertificates()) // nothing is due yet

	c.Console.(*term.Console).Clock = func() time.Time { return time.Now().AddDate(0, 0, 380) }
	for range 2 { // the renewal stays due
		if err := (&Supervisor{Cluster: c}).renewCertificates(); err == nil || !strings.Contains(err.Error(), "n2 expire soon, but were not renewed") {
			t.Errorf("got %v, want a refusal for n2", err)
		}
	}
	if edited := c.ServerConfs().serversWithEditedLocalConf(); len(edited) != 1 {
		t.Errorf("the servers with an unloaded edit are %v, want n2", edited)
	}
}

func TestForeignDirectoriesAreRefused(t *testing.T) {
	for _, name := range []string{"nodes.env", "profile.json", "admin.nk", "secrets"} {
		c := configuredCluster(t)
		c.Dir, c.programs = t.TempDir(), map[Service]string{}
		must(t, os.WriteFile(c.Path(name), []byte("UNIBUS_CLUSTER=production\n"), 0o600))
		err := c.PrepareDir()
		if entries, _ := os.ReadDir(c.Dir); err == nil || !strings.Contains(err.Error(), "is left alone") || len(entries) != 1 {
			t.Errorf("%s: %v, and %d files", name, err, len(entries))
		}
	}
}

func TestProfileKeepsAReplacedIdentity(t *testing.T) {
	c := configuredCluster(t)
	must(t, c.SaveProfile())
	text, err := os.ReadFile(c.Path("profile.json"))
	must(t, err)
	must(t, c.writeFile("profile.json", bytes.Replace(text, []byte("admin.nk"), []byte("rotated.nk"), 1)))
	must(t, c.SaveOptions(Addresses{Host: "bus.lan"}))
	must(t, c.SaveProfile())
	if text, _ = os.ReadFile(c.Path("profile.json")); !bytes.Contains(text, []byte("rotated.nk")) || !bytes.Contains(text, []byte("bus.lan")) {
		t.Errorf("the profile: %s", text)
	}
}

func TestRestartsBackOff(t *testing.T) {
	var r restartBackoff
	var got []int
	for second := range 100 {
		if r.allowRestart(time.Unix(int64(second), 0)) {
			got = append(got, second)
		}
	}
	if want := []int{0, 1, 3, 7, 15, 31, 61, 91}; !slices.Equal(got, want) {
		t.Errorf("restarts at %v, want %v", got, want)
	}
	if !r.allowRestart(time.Unix(1000, 0)) || !r.allowRestart(time.Unix(1001, 0)) {
		t.Error("a service that has run for long still waits")
	}
}

func TestPortHintNamesAnotherOffset(t *testing.T) {
	for ports, want := range map[inventory.Ports]int{StandardPorts(0)[2]: 100, StandardPorts(100)[0]: 200, StandardPorts(900)[1]: 100} {
		if got := nextPortOffset(ports); got != want {
			t.Errorf("%d: %d, want %d", ports.NATS, got, want)
		}
	}
}
