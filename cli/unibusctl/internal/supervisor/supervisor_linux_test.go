package supervisor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

// roleVariable makes the test binary act as a worker, for tests that kill it or change its namespace.
const roleVariable = "SUPERVISOR_TEST_ROLE"

func TestMain(m *testing.M) {
	role := map[string]func() error{"worker": actAsWorker, "init": actAsProcess1, "unprivileged": actWithoutRights}[os.Getenv(roleVariable)]
	if role == nil {
		os.Exit(m.Run())
	}
	if err := role(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func newCommand(dir, line string) Command {
	return Command{Line: `cd "$DIR"; ` + line, Environ: append(os.Environ(), "DIR="+dir), Timeout: time.Minute, KillDelay: 100 * time.Millisecond}
}

func actAsWorker() error {
	_, err := new(Supervisor).Run(context.Background(), newCommand(os.Getenv("DIR"), os.Getenv("LINE")))
	return err
}

func newWorker(t *testing.T, role, dir, line string, wrapper ...string) *exec.Cmd {
	args := append(wrapper, os.Args[0])
	cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
	cmd.Env = append(os.Environ(), roleVariable+"="+role, "DIR="+dir, "LINE="+line, "GORACE=atexit_sleep_ms=0")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // no terminal, as in a service
	return cmd
}

func poll(holds func() bool) bool {
	for deadline := time.Now().Add(time.Minute); !holds(); <-time.After(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			return false
		}
	}
	return true
}

func waitFor(t *testing.T, what string, holds func() bool) {
	t.Helper()
	if !poll(holds) {
		t.Fatalf("still waiting for %s", what)
	}
}

func readPids(dir string) (pids []int) {
	text, _ := os.ReadFile(filepath.Join(dir, "pids")) // it may not exist yet
	for word := range strings.FieldsSeq(string(text)) {
		pid, _ := strconv.Atoi(word)
		pids = append(pids, pid)
	}
	return pids
}

// stillRunning returns the processes that are listed in dir's file pids and still run.
func stillRunning(dir string) (running []int) {
	for _, pid := range readPids(dir) {
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		if err == nil && !strings.Contains(string(status), "State:\tZ") {
			running = append(running, pid)
		}
	}
	return running
}

// newDir returns a directory with stubborn.sh, which notes its pid and ignores SIGTERM.
func newDir(t *testing.T) string {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "stubborn.sh"), []byte("trap '' TERM; echo $$ >>pids; exec sleep 300"), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		for _, pid := range stillRunning(dir) {
			_ = syscall.Kill(pid, syscall.SIGKILL)
		}
	})
	return dir
}

// family starts four processes that ignore SIGTERM: a child, an orphan, a child in another group, and one in another session.
const family = `exec >/dev/null 2>&1; sh stubborn.sh & (sh stubborn.sh &); timeout 300 sh stubborn.sh & setsid sh stubborn.sh &
	until [ "$(wc -l <pids)" = 4 ]; do sleep 0.01; done; `

// When Run gives an attempt up, all its processes are gone.
func TestGivenUpAttemptLeavesNoProcess(t *testing.T) {
	t.Parallel()
	dir := newDir(t)
	ctx, stop := context.WithCancelCause(t.Context())
	stopped := errors.New("stopped")
	go func() {
		poll(func() bool { return len(readPids(dir)) == 4 })
		stop(stopped)
	}()
	if _, err := new(Supervisor).Run(ctx, newCommand(dir, family+"wait")); !errors.Is(err, stopped) {
		t.Errorf("the result is %v", err)
	}
	if running := stillRunning(dir); len(running) > 0 || len(readPids(dir)) != 4 {
		t.Errorf("of the processes %v, %v run beside the next attempt", readPids(dir), running)
	}
}

// A command that exits with 0 when it is stopped has not succeeded. It gets SIGTERM once, and time to clean up.
func TestTimeoutAllowsCleanup(t *testing.T) {
	t.Parallel()
	output := &Output{MaxHead: 100}

	command := newCommand(t.TempDir(), `trap 'echo signal; sleep 0.2; echo clean; exit 0' TERM; sleep 300 & wait`)
	command.Stdout = output
	command.Timeout = 5 * time.Second // the shell must have set its trap by then
	command.KillDelay = time.Minute
	_, err := new(Supervisor).Run(t.Context(), command)
	if got, _ := output.Head(); string(got) != "signal\nclean\n" || !strings.Contains(fmt.Sprint(err), "stopped after 5s; --exec-timeout") {
		t.Errorf("%v: %q", err, got)
	}
}

// What a failed command has left behind is ended, also an orphan in a group of its own.
func TestFailedCommandLeavesNoProcess(t *testing.T) {
	t.Parallel()
	dir := newDir(t)
	line := `sh stubborn.sh & timeout 300 sh stubborn.sh & until [ "$(wc -l <pids)" = 2 ]; do sleep 0.01; done; exit 3`
	if output, _ := newWorker(t, "worker", dir, line).CombinedOutput(); string(output) != "exit status 3\n" {
		t.Errorf("the worker says %q", output)
	}
	if running := stillRunning(dir); len(running) > 0 {
		t.Errorf("%v run beside the next attempt", running)
	}
}

// The processes of a command end with a worker that is killed, even with its whole process group.
func TestKilledWorkerLeavesNoProcess(t *testing.T) {
	t.Parallel()
	dir := newDir(t)
	worker := newWorker(t, "worker", dir, family+"echo $$ >>pids; wait")
	if err := worker.Start(); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the command", func() bool { return len(stillRunning(dir)) == 5 })
	if err := syscall.Kill(-worker.Process.Pid, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	_ = worker.Wait()
	waitFor(t, "the end of the dead worker's command", func() bool { return len(stillRunning(dir)) == 0 })
}

// A service that a successful command has started can go on printing, also after the worker has ended.
func TestServiceOutlivesCommandAndWorker(t *testing.T) {
	t.Parallel()
	dir := newDir(t)
	line := `sh -c 'echo $$ >>pids; until [ -e go ]; do sleep 0.05; done; seq 100000 && seq 100000 >&2 && touch survived' &`
	if output, err := newWorker(t, "worker", dir, line).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
	if err := os.WriteFile(filepath.Join(dir, "go"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the service", func() bool { _, err := os.Stat(filepath.Join(dir, "survived")); return err == nil })
}

func TestLeftovers(t *testing.T) {
	t.Parallel()
	for _, endsLeftovers := range []bool{false, true} {
		dir := newDir(t)
		c := newCommand(dir, `sh stubborn.sh & until [ -s pids ]; do sleep 0.01; done`)
		c.EndsLeftovers = endsLeftovers
		hasLeftovers, err := new(Supervisor).Run(t.Context(), c)
		if isGone := len(stillRunning(dir)) == 0; err != nil || !hasLeftovers || isGone != endsLeftovers {
			t.Errorf("EndsLeftovers %t: %v, reported %t, gone %t", endsLeftovers, err, hasLeftovers, isGone)
		}
	}
}

// slowWriter blocks in its first write for longer than Run goes on reading output after a command has exited.
type slowWriter struct{ Output }

func (w *slowWriter) Write(p []byte) (int, error) {
	if head, _ := w.Head(); len(head) == 0 {
		<-time.After(2 * outputDelay)
	}
	return w.Output.Write(p)
}

// A busy machine neither cuts the output of a command, nor reports a leftover.
func TestSlowReaderGetsAllOutput(t *testing.T) {
	t.Parallel()
	output := &slowWriter{Output{MaxHead: 1 << 20}}
	c := newCommand(t.TempDir(), "head -c 60000 /dev/zero")
	c.Stdout = output
	hasLeftovers, err := new(Supervisor).Run(t.Context(), c)
	if got, _ := output.Head(); err != nil || hasLeftovers || len(got) != 60000 {
		t.Errorf("%v, leftovers %t, %d bytes", err, hasLeftovers, len(got))
	}
}

// The command is a child of the worker, leads its group, has no further files open, and needs no temporary directory.
func TestCommandSeesNoSupervisor(t *testing.T) {
	t.Setenv("TMPDIR", "/missing")
	stdin, err := NewInput([]byte("job"))
	if err != nil {
		t.Fatal(err)
	}
	defer stdin.Close() //nolint:errcheck // it has no name
	output := &Output{MaxHead: 100}
	c := newCommand("/", `cat /dev/stdin; echo " $0 $# $PPID"; kill -s 0 -- -$$ && test ! -e /proc/$$/fd/3`)
	c.Stdin = stdin
	c.Stdout = output
	_, err = new(Supervisor).Run(t.Context(), c)
	if got, _ := output.Head(); err != nil || string(got) != fmt.Sprintf("job /bin/sh 0 %d\n", os.Getpid()) {
		t.Errorf("%v: %q", err, got)
	}
}

func TestStartError(t *testing.T) {
	t.Parallel()
	c := newCommand(t.TempDir(), "true")
	c.Environ = append(c.Environ, "LARGE="+strings.Repeat("x", 4<<20))
	if _, err := new(Supervisor).Run(t.Context(), c); !errors.As(err, new(*StartError)) {
		t.Errorf("the result is %v", err)
	}
}

func actAsProcess1() error {
	var s Supervisor
	for range 20 {
		_, err := s.Run(context.Background(), newCommand("/", "(true &); (sleep 300 >/dev/null 2>&1 &); exit 3"))
		if fmt.Sprint(err) != "exit status 3" {
			return fmt.Errorf("the exit code is lost: %w", err)
		}
	}
	var all []process
	if !poll(func() bool { all, _ = listProcesses(); return len(all) == 1 }) {
		return fmt.Errorf("these processes are left: %+v", all)
	}
	return nil
}

// As process 1, a worker leaves no zombies, and still gets the exit codes of its commands.
func TestProcess1CollectsOrphans(t *testing.T) {
	t.Parallel()
	container := []string{"unshare", "--pid", "--fork", "--kill-child", "--mount-proc"}
	if output, err := exec.CommandContext(t.Context(), container[0], append(container[1:], "true")...).CombinedOutput(); err != nil {
		t.Skipf("SKIP: a pid namespace needs root and unshare: %v: %s", err, output)
	}
	if output, err := newWorker(t, "init", "/", "", container...).CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, output)
	}
}

// actWithoutRights gives up root while its command runs. It then cannot kill the command, as with a command under sudo.
func actWithoutRights() error {
	dir := os.Getenv("DIR")
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		poll(func() bool { return len(readPids(dir)) == 1 })
		_ = syscall.Setuid(65534) // otherwise no survivor is reported
		stop()
	}()
	c := newCommand(dir, "exec sh stubborn.sh")
	c.OnSurvivors = func(pids []int) bool {
		_, err := fmt.Fprintln(os.Stdout, pids)
		return err == nil
	}
	_, _ = new(Supervisor).Run(ctx, c)
	return nil
}

// A process that cannot be killed is reported, and the next attempt waits for it.
func TestSurvivorIsAwaited(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("SKIP: changing the user needs root")
	}
	dir := newDir(t)
	output := &Output{MaxHead: 100}
	worker := newWorker(t, "unprivileged", dir, "")
	worker.Stdout = output
	if err := worker.Start(); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "two reports", func() bool {
		got, _ := output.Head()
		return strings.HasPrefix(string(got), strings.Repeat(fmt.Sprintln(readPids(dir)), 2))
	})
	if err := errors.Join(syscall.Kill(readPids(dir)[0], syscall.SIGKILL), worker.Wait()); err != nil {
		t.Error(err)
	}
}

// No name of a process can be mistaken for other fields of /proc/PID/stat.
func TestParseStat(t *testing.T) {
	for stat, want := range map[string]process{
		"7 (a) Z 1 1\n) S 2 3 4 0 -1 0 0 0 0 0 0 0 0 0 20 0 1 0": {7, 2, 3, 4, false, false},
		"7 (done) Z 2 3 4 0 -1 0 0 0 0 0 0 0 0 0 20 0 1 0":       {7, 2, 3, 4, true, false},
		"7 (threads) Z 2 3 4 0 -1 0 0 0 0 0 0 0 0 0 20 0 5 0":    {7, 2, 3, 4, false, false},
		"": {},
	} {
		if got, _ := parseStat(7, []byte(stat)); got != want {
			t.Errorf("%q: %+v", stat, got)
		}
	}
}
