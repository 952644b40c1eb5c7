package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"
)

// reaperName is the argv[0] with which this program starts itself as a reaper.
const reaperName = "verify-reaper"

// This is in init rather than main, so that the package's test binary can be a reaper too.
func init() {
	if os.Args[0] != reaperName {
		return
	}

	code, err := reap(os.Args[1], os.Args[2:]...)
	if err != nil {
		fmt.Fprintln(os.Stderr, reaperName+":", err)
		os.Exit(1)
	}
	os.Exit(code)
}

// measuredCommand returns a command whose CPU time includes that of the detached processes that exit before it, such as
// the servers of "unibusctl local up". A process only counts if an ancestor waits for it, so the program runs under a reaper.
func measuredCommand(ctx context.Context, program string, args ...string) (*exec.Cmd, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}

	cmd := groupCommand(ctx, self, append([]string{program}, args...)...)
	cmd.Args[0] = reaperName
	return cmd, nil
}

// reap runs a program and returns its exit code. Meanwhile, it also collects the orphaned descendants that exit.
func reap(program string, args ...string) (exitCode int, err error) {
	if err := adoptOrphans(); err != nil {
		return 0, err
	}
	cmd := exec.Command(program, args...)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	if err := cmd.Start(); err != nil {
		return 0, err
	}

	for {
		var status syscall.WaitStatus
		pid, err := syscall.Wait4(-1, &status, 0, nil)
		switch {
		case errors.Is(err, syscall.EINTR): // a signal has interrupted the wait
		case err != nil:
			return 0, err
		case pid != cmd.Process.Pid: // an orphan
		case status.Signaled():
			return 0, fmt.Errorf("%s: %s", program, status.Signal())
		default:
			return status.ExitStatus(), nil
		}
	}
}
