//go:build linux

package local

import (
	"io"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/local/proc"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/tick"
)

// useScript makes a shell script the program of every service.
func useScript(t *testing.T, c *Cluster, script string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "service")
	must(t, os.WriteFile(path, []byte("#!/bin/sh\n"+script+"\n"), 0o700))
	c.programs = map[Service]string{NATSServer: path, AuthCallout: path, Membership: path}
	must(t, c.LoadState())
}

// launchIdle starts a process that does nothing until the test ends.
func launchIdle(t *testing.T, log string) proc.Process {
	t.Helper()
	sleep, err := exec.LookPath("sleep")
	must(t, err)
	sleep, err = filepath.EvalSymlinks(sleep)
	must(t, err)
	p, err := proc.Command{Path: sleep, Args: []string{"1000"}, Log: log}.Launch()
	must(t, err)
	t.Cleanup(func() { must(t, p.Signal(syscall.SIGKILL)) })
	must(t, Poll(t.Context(), func() error { // the kernel renames a process at the end of its exec
		if now, _, err := proc.Inspect(p.PID); err != nil || now.Exe != filepath.Base(sleep) {
			return os.ErrNotExist
		}
		return nil
	}))
	return p
}

type writerFunc func([]byte)

func (f writerFunc) Write(data []byte) (int, error) { f(data); return len(data), nil }

// A closed pipe ends a command at any line that it prints. The started process is saved by then.
func TestStartIsSavedBeforeOutput(t *testing.T) {
	c := configuredCluster(t)
	useScript(t, c, "exit 0")
	lines := 0
	c.Console.(*term.Console).Err = term.NewScreen(writerFunc(func(line []byte) {
		lines++
		var saved state
		if err := c.readJSON(stateFile, &saved); err != nil || saved.Processes["n1/membership"].PID == 0 {
			t.Errorf("at %q the process is not saved: %v", line, err)
		}
	}))
	must(t, c.start("n1", Membership))
	if lines == 0 {
		t.Error("nothing was printed")
	}
}

// Down stops a process whose pid a killed command has not saved, and leaves the same program of another cluster alone.
func TestDownFindsAPendingStart(t *testing.T) {
	for _, s := range []Service{Membership, storeCheck} {
		c := configuredCluster(t)
		useScript(t, c, "exit 0")
		own, other := launchIdle(t, c.LogFile("n1", s)), launchIdle(t, filepath.Join(t.TempDir(), "log"))
		c.state.Pending = pendingStart{Node: "n1", Service: s, Exe: own.Exe}
		must(t, c.saveState())
		_, err := c.Down(t.Context())
		must(t, err)
		c.state.Processes["own"] = own
		must(t, c.signalAndWait(t.Context(), []string{"own"}, stopTimeout)) // no signal: it only waits
		if !other.IsAlive() {
			t.Errorf("%s: the process of another cluster was stopped", s)
		}
	}
}

// A running service is stopped for new settings only if its program accepts them.
func TestBadSettingsStopNothing(t *testing.T) {
	c := configuredCluster(t)
	useScript(t, c, `[ "$1 $SETTING" != "-check bad" ] || { echo SETTING is wrong; exit 78; }`)
	p := launchIdle(t, c.LogFile("n1", Membership))
	c.state.Processes["n1/membership"] = p
	must(t, c.writeFile("membership.env", []byte("SETTING=bad\n")))
	if err := c.StopOutdated(t.Context(), map[string][]Service{"n1": Services(), "n2": Services()}); err == nil || !strings.Contains(err.Error(), "SETTING is wrong") || !p.IsAlive() {
		t.Errorf("with a bad value: %v; the service runs: %t", err, p.IsAlive())
	}
	must(t, c.writeFile("membership.env", []byte("SETTING=good\n")))
	if err := c.StopOutdated(t.Context(), map[string][]Service{"n1": Services(), "n2": Services()}); err != nil || p.IsAlive() {
		t.Errorf("with a good value: %v; the service runs: %t", err, p.IsAlive())
	}
}

// A running nats-server is stopped for a new configuration only if it can start with it.
func TestRefusedConfigurationStopsNoServer(t *testing.T) {
	c := configuredCluster(t)
	useScript(t, c, `case "$1 $3" in "-t "*/n2/*) echo unknown field; exit 1; esac`)
	p := launchIdle(t, c.LogFile("n2", NATSServer))
	c.state.Processes[ProcessKey("n2", NATSServer)] = p
	must(t, c.saveState())
	if err := reviewAll(t, c); err == nil || !strings.Contains(err.Error(), "unknown field") {
		t.Errorf("with a refused configuration: %v", err)
	}

	useScript(t, c, "exit 0")
	must(t, reviewAll(t, c))
	if err := c.StopOutdated(t.Context(), map[string][]Service{"n1": Services(), "n2": Services()}); err != nil || p.IsAlive() {
		t.Errorf("with a good configuration: %v; the server runs: %t", err, p.IsAlive())
	}
}

// nats-server -t rejects an outdated syntax with which the server starts, so a cluster that runs with it may start again.
func TestOutdatedSyntaxInUseIsAccepted(t *testing.T) {
	c := configuredCluster(t)
	useScript(t, c, `[ "$1" != -t ] || { echo "${3%/*}/conf.d/common.conf:6:1: invalid use of field"; exit 1; }`)
	for _, step := range []struct {
		text       string
		isAccepted bool
	}{{"ping_interval: 30", false}, {"ping_interval: 30", true}, {"ping_interval: 40", false}} {
		must(t, c.writeFile("nats.conf", []byte(step.text)))
		must(t, c.Configure(t.Context()))
		if err := reviewAll(t, c); (err == nil) != step.isAccepted {
			t.Errorf("%+v: %v", step, err)
		}
		for _, n := range c.LocalNodes() {
			c.ServerConfs().saveLoadedConf(n.Name)
		}
	}
}

// A server gets SIGTERM only if it confirms that it has replayed its metadata, for which it may take its time.
func TestReplayingServerIsKilled(t *testing.T) {
	for name, test := range map[string]struct {
		health string
		delay  time.Duration
		want   syscall.Signal
	}{
		"current":   {`{"status":"ok"}`, 0, syscall.SIGTERM},
		"slow":      {`{"status":"ok"}`, probeTimeout + time.Second/2, syscall.SIGTERM},
		"replaying": {`{"status":"unavailable","error":"JetStream is still recovering meta layer"}`, 0, syscall.SIGKILL},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			monitor := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				_ = tick.Pause(r.Context(), test.delay)
				_, _ = io.WriteString(w, test.health)
			}))
			defer monitor.Close()
			server := exec.Command("sleep", "1000")
			must(t, server.Start())
			p, _, err := proc.Inspect(server.Process.Pid)
			must(t, err)
			p.Exe = "sleep"

			c := configuredCluster(t)
			must(t, c.LoadState())
			c.state.Ports = []inventory.Ports{{Monitor: int(netip.MustParseAddrPort(monitor.Listener.Addr().String()).Port())}}
			c.state.Processes["n1/nats"] = p
			must(t, Poll(t.Context(), func() error { // the kernel renames a process at the end of its exec
				if !p.IsAlive() {
					return os.ErrNotExist
				}
				return nil
			}))
			must(t, c.terminate(t.Context(), []string{"n1/nats"}, stopTimeout))

			_ = server.Wait()
			if status, _ := server.ProcessState.Sys().(syscall.WaitStatus); status.Signal() != test.want {
				t.Errorf("the server was ended by %v, want %v", status.Signal(), test.want)
			}
		})
	}
}

func reviewAll(t *testing.T, c *Cluster) error {
	t.Helper()
	files, err := c.Generate(t.Context(), c.Inventory, nil /* natsConfs */)
	must(t, err)
	for _, n := range c.LocalNodes() {
		if _, err := c.ServerConfs().ReviewFiles(t.Context(), n.Name, files[n.Name]); err != nil {
			return err
		}
	}
	return nil
}

// A staged directory has the new files beside the operator's own, and the node's directory stays as it was.
func TestStagingChangesNoNode(t *testing.T) {
	c := configuredCluster(t)
	must(t, os.WriteFile(c.ServerConfs().localConfFile("n1"), []byte("trace: true"), 0o600))
	must(t, c.writeFile("nats.conf", []byte("max_payload: 2MB")))
	files, err := c.Generate(t.Context(), c.Inventory, nil /* natsConfs */)
	must(t, err)

	contains := func(dir, name, text string) bool {
		data, err := os.ReadFile(filepath.Join(dir, name))
		must(t, err)
		return strings.Contains(string(data), text)
	}
	must(t, c.WithStaged("n1", files["n1"], func(dir string) error {
		if !contains(dir, nodeconf.CommonConf, "2MB") || !contains(dir, nodeconf.LocalConf, "trace") {
			t.Error("the staged directory lacks an edit")
		}
		return nil
	}))
	if contains(c.Path("n1", "etc"), nodeconf.CommonConf, "2MB") {
		t.Error("the node has got the edit")
	}
}
