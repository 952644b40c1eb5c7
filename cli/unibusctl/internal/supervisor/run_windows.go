package supervisor

import (
	"context"
	"errors"
	"os/exec"
)

// run is the Windows implementation of Run. It is untested, and terminates only the shell.
func (s *Supervisor) run(ctx context.Context, c Command) (hasLeftovers bool, err error) {
	cmd := exec.CommandContext(ctx, shell, "-c", c.Line)
	cmd.Env = c.Environ
	cmd.Stdout = c.Stdout
	cmd.Stderr = c.Stderr
	if c.Stdin != nil {
		cmd.Stdin = c.Stdin
	}
	cmd.WaitDelay = outputDelay

	exited, err := s.start(cmd)
	if err != nil {
		return false, err
	}

	err = <-exited
	switch {
	case errors.Is(err, exec.ErrWaitDelay): // the shell succeeded, but another process still has its output open
		return true, nil
	case err != nil && ctx.Err() != nil:
		return false, context.Cause(ctx)
	}
	return false, err
}

func (*Supervisor) startReaper() {}
