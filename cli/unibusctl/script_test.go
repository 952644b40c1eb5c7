package main

import (
	"errors"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/dialog"
)

func TestMain(m *testing.M) {
	testscript.Main(m, map[string]func(){dialog.Program: main})
}

// TestScripts runs every testdata/script/*.txtar. In the scripts, unibusctl is a
// command, and "exits CODE unibusctl ..." checks an exact exit code. Scripts do not
// see the UNIBUS_* and NATS_* variables of the caller.
func TestScripts(t *testing.T) {
	testscript.Run(t, testscript.Params{
		Dir:                 "testdata/script",
		RequireExplicitExec: true,
		RequireUniqueNames:  true,
		Cmds:                map[string]func(*testscript.TestScript, bool, []string){"exits": cmdExits},
		Setup: func(env *testscript.Env) error {
			// The command is this test binary. With the race detector, each exit would
			// sleep for a second.
			env.Setenv("GORACE", "atexit_sleep_ms=0 "+os.Getenv("GORACE"))
			return nil
		},
	})
}

// If the terminal is closed, a command ends in order, and removes its temporary files
// and processes. The shell and the kernel may both send the signal.
func TestHangup(t *testing.T) {
	// Under nohup the command would inherit that the signal is ignored. A handler is not inherited.
	handled := make(chan os.Signal, 1)
	signal.Notify(handled, syscall.SIGHUP)
	defer signal.Stop(handled)
	silent, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close() //nolint:errcheck // nothing was sent
	cmd := exec.CommandContext(t.Context(), dialog.Program, "join", "https://"+silent.Addr().String(),
		"ubi_0123456789abcdef_abcdefghijklmnopqrstuvwxyz234567", "--ca-pin", strings.Repeat("0", 64))
	cmd.Env = []string{"HOME=" + t.TempDir()}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	_ = silent.SetDeadline(time.Now().Add(time.Minute))
	conn, err := silent.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close() //nolint:errcheck // the command waits for an answer until then
	for range 2 {
		_ = cmd.Process.Signal(syscall.SIGHUP) // it may have ended after the first
	}
	if err := cmd.Wait(); cmd.ProcessState.ExitCode() != clierr.ExitInterrupted {
		t.Error(err)
	}
}

func cmdExits(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 2 {
		ts.Fatalf("usage: exits CODE COMMAND [ARG...]")
	}
	want, err := strconv.Atoi(args[0])
	ts.Check(err)
	got := 0
	var failed *exec.ExitError
	if err := ts.Exec(args[1], args[2:]...); errors.As(err, &failed) {
		got = failed.ExitCode()
	} else {
		ts.Check(err)
	}
	if got != want {
		ts.Fatalf("%v exits %d, want %d", args[1:], got, want)
	}
}
