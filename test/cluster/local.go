package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
)

// LocalRunner runs unibus-local (make up, down, status) with its own directory and ports.
type LocalRunner struct {
	T              *testing.T
	Bin, Dir, Home string
	Env            []string
}

// NewLocalRunner returns a runner without starting a cluster. When the test ends, it stops any cluster that was
// started, and fails the test if a process is left running.
func NewLocalRunner(t *testing.T) *LocalRunner {
	t.Helper()
	dir := filepath.Join(TempDir(t), "run")
	runner := &LocalRunner{
		T: t, Bin: Binaries(t), Dir: dir,
		Home: t.TempDir(),
	}
	runner.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + runner.Home, "UNIBUS_RUN_DIR=" + dir, fmt.Sprintf("UNIBUS_PORT_BASE=%d", ReservePorts(t))}

	t.Cleanup(func() {
		if res := runner.Run(context.WithoutCancel(t.Context()), "down"); res.Code != 0 {
			t.Errorf("down: exit %d\n%s", res.Code, res.Stderr)
		}
		for name, p := range runner.Processes() {
			if p.Alive() {
				t.Errorf("%s (pid %d) is left behind", name, p.PID)
			}
		}
	})
	return runner
}

// Command returns an unstarted unibus-local command, which gets SIGINT when ctx is canceled.
func (r *LocalRunner) Command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, filepath.Join(r.Bin, "unibus-local"), args...)
	cmd.Env = r.Env
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGINT) }
	return cmd
}

// Run runs unibus-local, and returns its output and exit code.
func (r *LocalRunner) Run(ctx context.Context, args ...string) Result {
	r.T.Helper()
	cmd := r.Command(ctx, args...)
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr

	var exit *exec.ExitError
	if err := cmd.Run(); err != nil && !errors.As(err, &exit) {
		r.T.Fatal(err)
	}
	return Result{Stdout: stdout.String(), Stderr: stderr.String(), Code: cmd.ProcessState.ExitCode()}
}

// Must runs unibus-local, and fails the test unless it exits with the given code.
func (r *LocalRunner) Must(code int, args ...string) Result {
	r.T.Helper()
	res := r.Run(r.T.Context(), args...)
	if res.Code != code {
		r.T.Fatalf("%s: exit %d, want %d\n%s%s", strings.Join(args, " "), res.Code, code, res.Stdout, res.Stderr)
	}
	return res
}

// CLICommand returns an unstarted unibusctl command for the user with the given home directory.
func (r *LocalRunner) CLICommand(home string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(context.WithoutCancel(r.T.Context()), filepath.Join(r.Bin, "unibusctl"), args...)

	// Without XDG_CONFIG_HOME, `unibusctl join` would write to the real home directory.
	cmd.Env = append(slices.Clone(r.Env), "HOME="+home, "XDG_CONFIG_HOME="+filepath.Join(home, ".config"))
	return cmd
}

// CLI runs unibusctl as the user with the given home directory, and returns its combined output. It marks the test as
// failed unless the exit code is code and the output contains wantText.
func (r *LocalRunner) CLI(home string, code int, wantText string, args ...string) string {
	r.T.Helper()
	cmd := r.CLICommand(home, args...)
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != code || !strings.Contains(string(out), wantText) {
		r.T.Errorf("unibusctl %s: %v, want exit %d and %q:\n%s", strings.Join(args, " "), err, code, wantText, out)
	}
	return string(out)
}

// Getenv is a replacement for os.Getenv that knows only the runner's HOME.
func (r *LocalRunner) Getenv(name string) string { return map[string]string{"HOME": r.Home}[name] }

// Processes returns, by name, the processes that `unibus-local up` has started and `down` has not stopped.
func (r *LocalRunner) Processes() map[string]Process {
	b, err := os.ReadFile(filepath.Join(r.Dir, "processes.json"))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}

	var state struct{ Processes map[string]Process }
	if err == nil {
		err = json.Unmarshal(b, &state)
	}
	if err != nil {
		r.T.Error(err)
	}
	return state.Processes
}

// LocalDescription is the content of cluster.json, which describes a local cluster to applications.
type LocalDescription struct {
	Name          string   `json:"name"`
	NATSURLs      []string `json:"nats_urls"`
	APIURLs       []string `json:"api_urls"`
	CA            string   `json:"ca"`
	AdminIdentity string   `json:"admin_identity"`
	OpsSeed       string   `json:"ops_seed"`
	SysSeed       string   `json:"sys_seed"`
	Nodes         []struct {
		Name       string         `json:"name"`
		Dir        string         `json:"dir"`
		NATSURL    string         `json:"nats_url"`
		APIURL     string         `json:"api_url"`
		MonitorURL string         `json:"monitor_url"`
		AdminURL   string         `json:"membership_admin_url"`
		PIDs       map[string]int `json:"pids"`
	} `json:"nodes"`
}

// Describe reads cluster.json, in which unibus-local describes the running cluster.
func (r *LocalRunner) Describe() (d LocalDescription) {
	r.T.Helper()
	b, err := os.ReadFile(filepath.Join(r.Dir, "cluster.json"))
	if err == nil {
		err = json.Unmarshal(b, &d)
	}
	if err != nil {
		r.T.Fatal(err)
	}
	return d
}

// EditStreamFile tampers with a stream's stored messages on node n3. It finds the first message block file that
// contains text, and replaces its data with the result of change, which is given the offset of the last occurrence.
func (r *LocalRunner) EditStreamFile(account, stream, text string, change func(data []byte, at int) []byte) {
	r.T.Helper()
	files, err := filepath.Glob(filepath.Join(r.Dir, "n3", "state", "jetstream", "jetstream", account,
		"streams", stream, "msgs", "*.blk"))
	if err != nil {
		r.T.Fatal(err)
	}

	for _, file := range files {
		data, err := os.ReadFile(file)
		if err != nil {
			r.T.Fatal(err)
		}
		if at := bytes.LastIndex(data, []byte(text)); at >= 0 {
			if err := os.WriteFile(file, change(data, at), 0o600); err != nil {
				r.T.Fatal(err)
			}
			return
		}
	}

	r.T.Fatalf("%s on n3 has no %q in %v", stream, text, files)
}
