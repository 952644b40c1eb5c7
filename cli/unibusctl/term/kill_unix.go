//go:build unix

package term

import (
	"os/exec"
	"syscall"
)

// KillGroup is EndGroup for a command that must not get the chance to finish its work.
func KillGroup(cmd *exec.Cmd) error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
