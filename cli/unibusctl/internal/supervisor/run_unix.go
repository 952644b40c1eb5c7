//go:build unix

package supervisor

import (
	"context"
	"os"
	"os/exec"
	"syscall"
	"time"
)

// exitDelay is how long Run waits for the shell's exit before it gives up an attempt. If this process wakes from a pause, it
// learns of the exit and of the timeout at once, and the exit should count.
const exitDelay = 20 * time.Millisecond

func (s *Supervisor) run(ctx context.Context, c Command) (hasLeftovers bool, err error) {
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
	cmd.SysProcAttr = isolation()
	exited, err := s.start(cmd)
	if err != nil {
		return false, err
	}
	stdout.startCopy()
	stderr.startCopy()

	processes := newProcessSet(cmd.Process.Pid)
	ctx, giveUp := context.WithCancelCause(ctx)
	defer giveUp(nil)
	if sharesTerminal := cmd.SysProcAttr.Setpgid; sharesTerminal {
		go watchForPrompt(ctx, cmd.Process.Pid, giveUp)
	}
	hasExited, err := waitForExit(ctx, exited)
	if !hasExited {
		processes.end(c.KillDelay, c.OnSurvivors)
	}
	deadline := time.Now().Add(outputDelay)
	for _, pipe := range []*outputPipe{stdout, stderr} {
		if isOpen := pipe.finishCopy(deadline); isOpen {
			hasLeftovers = true
			s.discard(pipe)
		}
	}
	if hasExited && (err != nil || c.EndsLeftovers) {
		processes.end(c.KillDelay, c.OnSurvivors)
	}
	return hasLeftovers && err == nil, err
}

// waitForExit returns the result of the shell, or the cause of ctx if that ends first.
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

// isolation returns the attributes that keep Ctrl-C from reaching a command, and that mark its processes. A new session is
// best, because it also holds orphans that have a group of their own, as under timeout(1). But a session would take /dev/tty
// from the command, so at a terminal the command gets only a process group.
func isolation() *syscall.SysProcAttr {
	terminal, err := os.OpenFile("/dev/tty", os.O_WRONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return &syscall.SysProcAttr{Setsid: true}
	}
	_ = terminal.Close() // nothing was written
	return &syscall.SysProcAttr{Setpgid: true}
}

// discard gives a pipe to a process that reads it to its end. Without a reader, a service that a command has started would die
// of SIGPIPE at its next line, at the latest when this process ends.
func (s *Supervisor) discard(pipe *outputPipe) {
	cmd := exec.Command(shell, "-c", "PATH=$PATH:/usr/bin:/bin; exec cat")
	cmd.Stdin = pipe.readEnd
	cmd.Dir = "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	_, _ = s.start(cmd) // the caller warns of the leftover in any case
}
