package cluster

import (
	"bufio"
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

// sleepCommand returns a command that sleeps for longer than any test.
func sleepCommand(t *testing.T) Command {
	t.Helper()
	path, err := exec.LookPath("sleep")
	if err == nil {
		path, err = filepath.EvalSymlinks(path)
	}
	if err != nil {
		t.Fatal(err)
	}
	return Command{Path: path, Args: []string{"1000"}, Log: filepath.Join(t.TempDir(), "log")}
}

func launch(t *testing.T, c Command) Process {
	t.Helper()
	p, err := Launch(c)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = p.Signal(syscall.SIGKILL) })
	return p
}

// A signal never reaches a later process with the same pid.
func TestSignalIgnoresReusedPID(t *testing.T) {
	p := launch(t, sleepCommand(t))
	older, other := p, p
	older.Start--
	other.Exe = "/bin/other"
	for _, reused := range []Process{older, other, {}} {
		if reused.Alive() {
			t.Errorf("%+v is taken for %+v", p, reused)
		}
		if err := reused.Signal(syscall.SIGKILL); !errors.Is(err, os.ErrProcessDone) {
			t.Errorf("Signal = %v, want ErrProcessDone", err)
		}
	}
	if !p.Alive() {
		t.Fatal("the signal went through")
	}
}

func TestPausedIsAliveAndZombieIsNot(t *testing.T) {
	p := launch(t, sleepCommand(t))
	if err := p.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	WaitFor(t, 5*time.Second, "the process to stand still", func() error {
		if !p.Stopped() {
			return errors.New("it runs")
		}
		return nil
	})
	if !p.Alive() {
		t.Error("a stopped process counts as dead")
	}
	if (Process{PID: os.Getpid()}).Stopped() {
		t.Error("a running process counts as stopped")
	}
	// Launch does not reap the process, so after SIGKILL it stays a zombie.
	if err := p.Signal(syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	WaitFor(t, 5*time.Second, "the killed process to count as dead", func() error {
		if p.Alive() {
			return errors.New("alive")
		}
		return nil
	})
}

// The processes of a test end with it, even if the test is killed and cannot
// clean up.
func TestChildrenDieWithTheirTest(t *testing.T) {
	if os.Getenv("UNIBUS_TEST_NURSERY") != "" {
		ch, err := newProcessSpawner().start(sleepCommand(t), nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		fmt.Fprintf(os.Stdout, "pid=%d\n", ch.PID)
		select {}
	}
	cmd := exec.Command(os.Args[0], "-test.run=^TestChildrenDieWithTheirTest$")
	cmd.Env = append(os.Environ(), "UNIBUS_TEST_NURSERY=1")
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	pid := 0
	for lines := bufio.NewScanner(out); pid == 0 && lines.Scan(); {
		if s, ok := strings.CutPrefix(lines.Text(), "pid="); ok {
			pid, _ = strconv.Atoi(s)
		}
	}
	p, _, err := inspectProcess(pid)
	if err != nil || !p.Alive() {
		t.Fatalf("the child does not run: %v", err)
	}
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = cmd.Wait()
	WaitFor(t, 5*time.Second, "the child to die with its parent", func() error {
		if p.Alive() {
			return errors.New("it still runs")
		}
		return nil
	})
}

// Two test runs at the same time get different ports, even while the servers of
// one are down.
func TestReservedPortsAreNotGivenTwice(t *testing.T) {
	first, release, err := reservePorts()
	if err != nil {
		t.Fatal(err)
	}
	second, releaseSecond, err := reservePorts()
	if err != nil {
		t.Fatal(err)
	}
	defer releaseSecond()
	if first == second {
		t.Fatalf("block %d was given twice", first)
	}
	release()
	third, releaseThird, err := reservePorts()
	if err != nil {
		t.Fatal(err)
	}
	defer releaseThird()
	if third == second {
		t.Fatalf("block %d was given twice", second)
	}
}
