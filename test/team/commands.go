package team

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"unibus.internal/test/cluster"
)

// MustSucceed returns the standard output of a command, which must have exited with 0.
func MustSucceed(t *testing.T, r cluster.Result) string {
	t.Helper()
	if r.Code != 0 {
		t.Fatalf("%+v", r)
	}
	return r.Stdout
}

// NoError ends the test if err is not nil.
func NoError(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// MustRun runs unibusctl through RetryCommand, and ends the test unless it succeeds.
func (w *World) MustRun(t *testing.T, args ...string) cluster.Result {
	t.Helper()
	r := RetryCommand(func() cluster.Result { return w.CLI(args...) })
	if r.Code != 0 {
		t.Fatalf("%v: exit %d:\n%s%s", args, r.Code, r.Stdout, r.Stderr)
	}
	return r
}

// DoctorReport is the output of doctor --json.
type DoctorReport struct {
	Code    int `json:"code"`
	Elapsed int `json:"elapsed_ms"`
	Checks  []struct{ Status, Node, Check, Found, Proves, Next string }
}

// HasFailure reports whether the named check failed on node with a finding that contains text. It counts only a result
// that also says what the check proves and what to do next.
func (d DoctorReport) HasFailure(node, check, text string) bool {
	for _, result := range d.Checks {
		if result.Node == node && result.Check == check && result.Status != "ok" && strings.Contains(result.Found, text) &&
			result.Proves != "" && result.Next != "" {
			return true
		}
	}
	return false
}

// Failures describes the checks that have failed.
func (d DoctorReport) Failures() (out []string) {
	for _, s := range d.Checks {
		if s.Status != "ok" {
			out = append(out, strings.Join([]string{s.Status, s.Node, s.Check, s.Found}, " "))
		}
	}
	return out
}

// StartBareServer starts a standalone nats-server with the given configuration on a free port, and returns its tls://
// URL. It doesn't wait for the server to listen. The server is killed when the test ends, and its log is printed if the
// test failed.
func (w *World) StartBareServer(t *testing.T, config string) (url string) {
	t.Helper()
	dir := t.TempDir()
	file := filepath.Join(dir, "server.conf")
	port := cluster.BlockPorts(1, cluster.ReservePorts(t)).NATS
	text := fmt.Sprintf("listen: %q\n%s\n", cluster.Loopback(port), config)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(context.WithoutCancel(t.Context()))
	cmd := exec.CommandContext(ctx, filepath.Join(w.Bin, "nats-server"), "-c", file)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	var log bytes.Buffer
	cmd.Stdout, cmd.Stderr = &log, &log
	if err := cmd.Start(); err != nil {
		cancel()
		t.Fatal(err)
	}

	t.Cleanup(func() {
		cancel()
		_ = cmd.Wait() // the process was killed on purpose
		if t.Failed() {
			t.Log(log.String())
		}
	})
	return "tls://" + cluster.Loopback(port)
}
