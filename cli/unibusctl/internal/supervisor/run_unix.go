//go:build unix

package supervisor

import (
	"context"
	"os"
	"os/exec"
	"syscall"
	"time"
)

// exitDelay is how long Run still waits for the shell to exit before it stops the command. If this process wakes from a
// pause, it learns of the exit and of the timeout at the same time, and the exit should take precedence.
const exitDelay = 20 * time.Millisecond

// run is the Unix implementation of Run. It runs c in a shell, and terminates all of its processes if it fails or ctx
// is canceled. hasLeftovers reports that a successful command has left a process with its stdout or stderr open.
func (s *Supervisor) run(ctx context.Context, c Command) (hasLeftovers bool, err error) {
	// The guard kills the command if this process dies.
	guard, err := s.startGuard()
	if err != nil {
		return false, err
	}
	defer guard.dismiss()

	stdout, err := newOutputPipe(c.Stdout)
	if err != nil {
		return false, err
	}
	defer stdout.close()
	stderr, err := newOutputPipe(c.Stderr)
	if err != nil {
		return false, err
	}
	defer stderr.close()

	cmd := guard.command(c.Line)
	cmd.Env = c.Environ
	cmd.Stdout = stdout.writeEnd
	cmd.Stderr = stderr.writeEnd
	if c.Stdin != nil {
		cmd.Stdin = c.Stdin
	}
	cmd.SysProcAttr = isolationAttrs()
	exited, err := s.start(cmd)
	if err != nil {
		return false, err
	}
	stdout.startCopy()
	stderr.startCopy()

	processes := newProcessSet(cmd.Process.Pid)
	ctx, giveUp := context.WithCancelCause(ctx)
	defer giveUp(nil)

	// At a terminal, give up if the command tries to read from it. It runs in the background, and would hang.
	if sharesTerminal := cmd.SysProcAttr.Setpgid; sharesTerminal {
		go watchForPrompt(ctx, cmd.Process.Pid, giveUp)
	}

	hasExited, err := waitForExit(ctx, exited)
	if !hasExited {
		processes.terminate(c.KillDelay, c.OnSurvivors)
	}

	// Collect the remaining output. A pipe that is still open belongs to a background process.
	deadline := time.Now().Add(outputDelay)
	for _, pipe := range []*outputPipe{stdout, stderr} {
		if isOpen := pipe.finishCopy(deadline); isOpen {
			hasLeftovers = true
			s.discard(pipe) // keeps reading, so that the background process doesn't die of SIGPIPE
		}
	}

	if hasExited && (err != nil || c.EndsLeftovers) {
		processes.terminate(c.KillDelay, c.OnSurvivors)
	}
	return hasLeftovers && err == nil, err
}

// waitForExit returns the shell's result from exited. If ctx is canceled and the shell doesn't exit within exitDelay,
// it returns false and the cause of the cancellation.
func waitForExit(ctx context.Context, exited <-chan error) (hasExited bool, err error) {
	select {
	case err := <-exited:
		return true, err
	case <-ctx.Done():
	}

	select {
	case err := <-exited:
		return true, err
	case <-time.After(exitDelay):
		return false, context.Cause(ctx)
	}
}

// isolationAttrs returns the process attributes that keep Ctrl-C from reaching a command, and that let its processes be
// found later. A new session is best, because it also contains orphans with their own process group, as under
// timeout(1). But a new session has no /dev/tty, so at a terminal the command gets only a process group.
func isolationAttrs() *syscall.SysProcAttr {
	terminal, err := os.OpenFile("/dev/tty", os.O_WRONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return &syscall.SysProcAttr{Setsid: true}
	}
	_ = terminal.Close() // nothing was written
	return &syscall.SysProcAttr{Setpgid: true}
}

// discard hands pipe to a cat process that reads and discards everything. Without a reader, a service that a command
// has started would die of SIGPIPE on its next write, at the latest when this process exits.
func (s *Supervisor) discard(pipe *outputPipe) {
	cmd := exec.Command(shell, "-c", "PATH=$PATH:/usr/bin:/bin; exec cat")
	cmd.Stdin = pipe.readEnd
	cmd.Dir = "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	_, _ = s.start(cmd) // the caller warns about the leftover process in any case
}
