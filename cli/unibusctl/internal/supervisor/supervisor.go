// Package supervisor runs the shell command given in an --exec flag. If the command fails, times out or is stopped, or
// if unibusctl itself is killed, the supervisor terminates the processes that the command started. Background
// processes left by a successful command keep running.
//
// On Linux, the supervisor finds those processes through /proc. It starts with the shell, and repeatedly adds any
// process whose parent, process group leader or session leader it has already found. A daemon survives only if it has
// detached from its parent, process group and session. Without /proc, it terminates the shell's process group. On
// Windows, it terminates only the shell.
package supervisor

import (
	"context"
	"io"
	"os"
	"os/exec"
	"sync"
	"time"

	"unibus.internal/bus"
)

const (
	shell = "/bin/sh"
	// outputDelay is how long the output of a command is still read after its shell has exited.
	outputDelay = time.Second
)

// Supervisor runs commands. The zero value is ready, and safe for concurrent use. When running as PID 1 of a container,
// it reaps all children that it didn't start itself, so such a process must start every child through one Supervisor.
type Supervisor struct {
	mu       sync.Mutex
	children map[int]bool // started, and not yet waited for; nil before the first
}

// Command is one attempt to run a shell command.
type Command struct {
	Line           string
	Environ        []string
	Stdin          *os.File
	Stdout, Stderr io.Writer     // if they are the same, it must be safe for concurrent use
	Timeout        time.Duration // after which the attempt is given up
	// KillDelay is the time between SIGTERM and SIGKILL. With 0 there is no SIGTERM, and so no chance to finish partial work.
	KillDelay time.Duration
	// EndsLeftovers makes Run also terminate the processes that a successful command has left running.
	EndsLeftovers bool
	// OnSurvivors is called every few seconds while processes survive SIGKILL, because they belong to another user or
	// are blocked on a hanging disk. Run keeps waiting for them while it returns true. If it is nil, Run does not wait.
	OnSurvivors func(pids []int) (keepsWaiting bool)
}

// StartError reports that a command could not be started, because this process or its host lacks a resource.
type StartError struct{ Err error }

func (e *StartError) Error() string { return "the command cannot be started: " + e.Err.Error() }

func (e *StartError) Unwrap() error { return e.Err }

// Run runs c until its shell exits, c.Timeout has passed or ctx is canceled. Unless the command succeeds, Run returns
// only when its processes are gone. hasLeftovers reports that a successful command has left a process running that
// still has its stdout or stderr open. What that process prints later is discarded.
//
// The error is an *exec.ExitError, a *StartError, or the reason why the command was stopped.
func (s *Supervisor) Run(ctx context.Context, c Command) (hasLeftovers bool, err error) {
	timeout := bus.E(bus.Unavailable, "the command was stopped after %s; --exec-timeout changes this limit", c.Timeout)
	ctx, cancel := context.WithTimeoutCause(ctx, c.Timeout, timeout)
	defer cancel()
	if ctx.Err() != nil {
		return false, context.Cause(ctx)
	}
	return s.run(ctx, c)
}

// start starts cmd, and returns a channel that receives the result of cmd.Wait. It registers the child in s.children
// until then, so that the reaper of orphaned processes leaves it alone.
func (s *Supervisor) start(cmd *exec.Cmd) (<-chan error, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.children == nil {
		s.children = map[int]bool{}
		s.startReaper()
	}

	if err := cmd.Start(); err != nil {
		return nil, &StartError{err}
	}
	pid := cmd.Process.Pid
	s.children[pid] = true

	exited := make(chan error, 1)
	go func() {
		err := cmd.Wait()
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.children, pid)
		exited <- err
	}()
	return exited, nil
}
