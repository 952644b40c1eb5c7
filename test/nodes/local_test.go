package nodes

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// Two clusters run side by side. For each, `up` can be repeated, replaces killed
// processes, and describes the cluster correctly. `down` stops only its own processes.
func TestLocalCluster(t *testing.T) {
	tier.Quick(t)
	t.Parallel()
	a, b := cluster.NewLocalRunner(t), cluster.NewLocalRunner(t)
	own := sdk.Profile{Name: "local", Dir: filepath.Join(b.Home, ".config", "unibus", "local"), CA: "ca.crt", Identity: "me.nk"}
	if err := errors.Join(own.Save(), sdk.SelectProfile(b.Getenv, "local")); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	second := b.Command(ctx, "up")
	var output bytes.Buffer
	second.Stderr = &output
	if err := second.Start(); err != nil {
		t.Fatal(err)
	}
	wait := sync.OnceValue(second.Wait)
	defer func() { cancel(); _ = wait() }()
	a.Must(0, "up")
	if err := wait(); err != nil {
		t.Fatalf("the second cluster, at the same time: %v\n%s", err, &output)
	}
	before := a.Processes()
	for name, p := range b.Processes() {
		if p == before[name] {
			t.Errorf("both clusters claim %s, pid %d", name, p.PID)
		}
	}
	a.Must(0, "status")
	b.Must(0, "status")

	chosen := a.Env
	a.Env = chosen[:len(chosen)-1] // as in another shell, where the ports are not set
	again := a.Must(0, "up")
	a.Env = chosen
	if !strings.Contains(again.Stderr, "nothing to do") {
		t.Errorf("the second up does not say that there was nothing to do:\n%s", again.Stderr)
	}
	sameProcesses(t, before, a.Processes())
	t.Run("description", func(t *testing.T) { checkClusterJSON(t, a) })
	t.Run("environment", func(t *testing.T) { checkEnvFile(t, a) })
	t.Run("profiles", func(t *testing.T) {
		checkIsAdmin(t, a)
		if got, err := sdk.OpenProfile(b.Getenv, ""); err != nil || !strings.HasSuffix(got.Identity, "/me.nk") {
			t.Errorf("a person's own profile after up: %+v, %v", got, err)
		}
		checkIsAdmin(t, b, "--profile", "local-2")
	})
	t.Run("the first program", func(t *testing.T) { checkSDKProgram(t, a) })

	// Only the next up restarts a killed process or node.
	if s := a.Must(1, "kill", "n9"); !strings.Contains(s.Stderr, "n9") {
		t.Errorf("kill of a node that is none:\n%s", s.Stderr)
	}
	a.Must(0, "kill", "n3")
	for _, service := range cluster.Services() {
		name := "n3/" + string(service)
		if before[name].Alive() {
			t.Errorf("%s runs after kill n3", name)
		}
		delete(before, name)
	}
	victim := before["n2/membership"]
	if err := victim.Signal(syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	cluster.WaitFor(t, time.Minute, "the killed process to end", func() error {
		if victim.Alive() {
			return errors.New("it runs")
		}
		return nil
	})
	if s := a.Must(3, "status"); !strings.Contains(s.Stdout, "not running") {
		t.Errorf("status does not show the killed process:\n%s", s.Stdout)
	}
	a.Must(0, "up")
	after := a.Processes()
	if after["n2/membership"] == victim {
		t.Error("up did not start the killed process")
	}
	delete(before, "n2/membership")
	sameProcesses(t, before, after)

	// down also stops a process that does not react to SIGTERM.
	if err := after["n1/nats"].Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	a.Must(0, "down")
	for name, p := range after {
		if p.Alive() {
			t.Errorf("%s runs after down", name)
		}
	}
	a.Must(0, "down")
	list := filepath.Join(a.Dir, "processes.json")
	if err := os.Truncate(list, 0); err != nil { // as after a power cut
		t.Fatal(err)
	}
	a.Must(3, "status")
	if err := os.Remove(list); err != nil {
		t.Fatal(err)
	}
	b.Must(0, "status") // the other cluster is not affected
}

func sameProcesses(t *testing.T, want, got map[string]cluster.Process) {
	t.Helper()
	for name, p := range want {
		if got[name] != p || !p.Alive() {
			t.Errorf("%s was %+v, is %+v (alive: %t)", name, p, got[name], got[name].Alive())
		}
	}
}

// cluster.json has absolute paths of existing files, and the pids of the processes
// themselves.
func checkClusterJSON(t *testing.T, r *cluster.LocalRunner) {
	d := r.Describe()
	if d.Name == "" || len(d.NATSURLs) != 3 || len(d.APIURLs) != 3 || len(d.Nodes) != 3 {
		t.Fatalf("incomplete: %+v", d)
	}
	for _, path := range []string{d.CA, d.AdminIdentity, d.OpsSeed, d.SysSeed, d.Nodes[0].Dir} {
		if _, err := os.Stat(path); err != nil || !filepath.IsAbs(path) {
			t.Errorf("%q is no absolute path of a file: %v", path, err)
		}
	}
	running := r.Processes()
	for _, n := range d.Nodes {
		for service, pid := range n.PIDs {
			p, ok := running[n.Name+"/"+service]
			if !ok || p.PID != pid || !p.Alive() {
				t.Errorf("%s/%s: pid %d is not the running process %+v", n.Name, service, pid, p)
			}
			if exe, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid)); err != nil || !strings.HasPrefix(exe, r.Bin) {
				t.Errorf("%s/%s: pid %d is %s, not one of our binaries (%v)", n.Name, service, pid, exe, err)
			}
		}
	}
}

// A shell that sources the file env can reach the cluster, and the first admin exists.
func checkEnvFile(t *testing.T, r *cluster.LocalRunner) {
	cmd := exec.CommandContext(t.Context(), "sh", "-euc", `. "$1"; test -s "$UNIBUS_IDENTITY"; exec "$2" --direct user list --json`,
		"sh", filepath.Join(r.Dir, "env"), filepath.Join(r.Bin, "unibusctl"))
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + t.TempDir()}
	cmd.Dir = t.TempDir()
	out, err := cmd.Output()
	var list struct {
		Users []struct{ Handle, Role, Status string }
	}
	if err == nil {
		err = json.Unmarshal(out, &list)
	}
	if err != nil || len(list.Users) != 1 || list.Users[0].Handle != "admin" ||
		list.Users[0].Role != "admin" || list.Users[0].Status != "active" {
		t.Errorf("users after up: %s (%v)", out, err)
	}
}

// checkIsAdmin checks that the user with this home directory is the first admin, without
// any variable in the environment.
func checkIsAdmin(t *testing.T, r *cluster.LocalRunner, flags ...string) {
	cmd := exec.CommandContext(t.Context(), filepath.Join(r.Bin, "unibusctl"), append(flags, "whoami")...)
	cmd.Env = []string{"HOME=" + r.Home}
	if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), "admin") {
		t.Errorf("whoami %s: %v: %s", flags, err, out)
	}
}

// The program in docs/rooms/go-sdk.md can be built as that page says, in its own module, and
// prints what the page shows.
func checkSDKProgram(t *testing.T, r *cluster.LocalRunner) {
	page, err := os.ReadFile("../../docs/rooms/go-sdk.md")
	if err != nil {
		t.Fatal(err)
	}
	_, rest, there := strings.Cut(string(page), "\n```go\n")
	program, rest, closed := strings.Cut(rest, "```\n")
	_, rest, lines := strings.Cut(rest, "```\n")
	shell, rest, end := strings.Cut(rest, "$ go run .\n")
	want, _, done := strings.Cut(rest, "\n")
	if !there || !closed || !lines || !end || !done {
		t.Fatal("docs/rooms/go-sdk.md holds no program, or not how to run it")
	}
	dir := t.TempDir()
	bus, err := filepath.Abs("../../bus")
	if err == nil {
		err = os.Symlink(bus, filepath.Join(dir, "bus"))
	}
	if err == nil {
		err = os.Mkdir(filepath.Join(dir, "hello"), 0o700)
	}
	if err == nil {
		err = os.WriteFile(filepath.Join(dir, "hello", "main.go"), []byte(program), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	var script []string
	for line := range strings.Lines(shell) {
		script = append(script, strings.TrimPrefix(line, "$ "))
	}
	sh := func(script string) *exec.Cmd {
		cmd := exec.CommandContext(t.Context(), "sh", "-euc", script, "sh", filepath.Join(r.Bin, "unibusctl"))
		cmd.Dir, cmd.Env = dir, slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "UNIBUS_") })
		cmd.Env = append(cmd.Env, "UNIBUS_PROFILE="+r.Dir) // the user who runs the tests may have other profiles
		return cmd
	}
	if out, err := sh(`"$1" room create ops`).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	// Without cgo, all its dependencies are already compiled.
	if out, err := sh("export CGO_ENABLED=0\n" + strings.Join(script, "") + "go build -o hello .").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	cmd := sh(`exec hello/hello`)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	stdout, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	late := time.AfterFunc(30*time.Second, func() { _ = cmd.Process.Kill() })
	defer late.Stop()
	output, err := bufio.NewReader(stdout).ReadString('\n')
	if err != nil || strings.TrimSpace(output) != want {
		t.Errorf("it says %q (%v), want %q\n%s", output, err, want, &stderr)
	}
	_ = cmd.Process.Signal(os.Interrupt)
	if err := cmd.Wait(); err != nil && !strings.Contains(stderr.String(), "context canceled") { // it may still wait for the confirmation
		t.Errorf("interrupted, it ends with %v\n%s", err, &stderr)
	}
}

// TestLocalClusterInterrupted checks that down stops every process that an interrupted
// up has started.
func TestLocalClusterInterrupted(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	r := cluster.NewLocalRunner(t)
	up := r.Command(t.Context(), "up")
	if err := up.Start(); err != nil {
		t.Fatal(err)
	}
	cluster.WaitReady(t, time.Minute, "the first process", func() error {
		if len(r.Processes()) == 0 {
			return errors.New("none yet")
		}
		return nil
	})
	if err := up.Process.Signal(syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	_ = up.Wait()
	if code := up.ProcessState.ExitCode(); code != 130 {
		t.Errorf("exit %d after an interrupt, want 130", code)
	}
	started := r.Processes()
	r.Must(0, "down")
	for name, p := range started {
		if p.Alive() {
			t.Errorf("%s survived down", name)
		}
	}
}

// TestLocalClusterRefuses checks that up starts nothing if a port is taken or a
// setting is wrong, and names that port or setting.
func TestLocalClusterRefuses(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	r := cluster.NewLocalRunner(t)
	base := r.Env[len(r.Env)-1]
	t.Run("a taken port", func(t *testing.T) {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = l.Close() }()
		port := l.Addr().(*net.TCPAddr).Port
		r.Env[len(r.Env)-1] = fmt.Sprintf("UNIBUS_PORT_BASE=%d", port)
		res := r.Must(1, "up")
		r.Env[len(r.Env)-1] = base
		if !strings.Contains(res.Stderr, fmt.Sprintf("port %d", port)) || !strings.Contains(res.Stderr, "UNIBUS_PORT_OFFSET") {
			t.Errorf("the message names neither port %d nor the fix:\n%s", port, res.Stderr)
		}
		if n := len(r.Processes()); n != 0 {
			t.Errorf("%d processes were started although a port was taken", n)
		}
	})
	for _, offset := range []string{"50", "1000", "-100", "x", "1e2"} {
		r.Env[len(r.Env)-1] = "UNIBUS_PORT_OFFSET=" + offset
		if res := r.Must(2, "up"); !strings.Contains(res.Stderr, "UNIBUS_PORT_OFFSET="+offset) {
			t.Errorf("offset %s: %s", offset, res.Stderr)
		}
	}
	r.Env[len(r.Env)-1] = base
	for _, args := range [][]string{{}, {"start"}, {"up", "now"}} {
		r.Must(2, args...)
	}
}
