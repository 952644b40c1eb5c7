package team

import (
	"bytes"
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"unibus.internal/test/cluster"
)

// NATSCLI is the stock nats CLI with its own configuration directory, into which
// `unibusctl user context` writes.
type NATSCLI struct {
	World  *World
	Bin    string
	Config map[string]string
}

// NewNATSCLI returns the nats CLI with an empty configuration.
func NewNATSCLI(w *World) *NATSCLI {
	return &NATSCLI{World: w, Bin: cluster.NatsCLI(w.T), Config: map[string]string{"XDG_CONFIG_HOME": filepath.Join(w.T.TempDir(), "config")}}
}

// Command returns an unstarted nats command that uses this configuration.
func (n *NATSCLI) Command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, n.Bin, args...)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + n.World.Dir, "XDG_CONFIG_HOME=" + n.Config["XDG_CONFIG_HOME"]}
	return cmd
}

// Run runs the nats CLI, and returns its output and exit code. It fails the test if the command takes more than a
// minute.
func (n *NATSCLI) Run(args ...string) cluster.Result {
	n.World.T.Helper()
	ctx, cancel := context.WithTimeout(n.World.T.Context(), time.Minute)
	defer cancel()

	var stdout, stderr bytes.Buffer
	cmd := n.Command(ctx, args...)
	cmd.Stdout, cmd.Stderr = &stdout, &stderr

	err := cmd.Run()
	var exit *exec.ExitError
	if (err != nil && !errors.As(err, &exit)) || ctx.Err() != nil {
		n.World.T.Fatalf("nats %s: %v", strings.Join(args, " "), errors.Join(err, ctx.Err()))
	}
	return cluster.Result{Stdout: stdout.String(), Stderr: stderr.String(), Code: cmd.ProcessState.ExitCode()}
}

// Must runs nats, which must succeed, and returns its output.
func (n *NATSCLI) Must(args ...string) string {
	n.World.T.Helper()
	r := n.Run(args...)
	if r.Code != 0 {
		n.World.T.Fatalf("nats %s: exit %d: %s%s", strings.Join(args, " "), r.Code, r.Stdout, r.Stderr)
	}
	return r.Stdout + r.Stderr
}

// WriteContext runs `unibusctl user context`.
func (n *NATSCLI) WriteContext(args ...string) cluster.Result {
	n.World.T.Helper()
	return n.World.CLIEnvironment(n.Config, nil, args...)
}

// WantDenied runs the nats CLI, and marks the test as failed unless the command fails with wantText in its output.
func (n *NATSCLI) WantDenied(wantText string, args ...string) {
	n.World.T.Helper()
	if r := n.Run(args...); r.Code == 0 || !strings.Contains(r.Stdout+r.Stderr, wantText) {
		n.World.T.Errorf("nats %s: exit %d, want a refusal with %q: %s%s", strings.Join(args, " "), r.Code, wantText, r.Stdout, r.Stderr)
	}
}
