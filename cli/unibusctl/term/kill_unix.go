//go:build unix

package term

import (
	"os/exec"
	"syscall"
)

// KillGroup sends SIGKILL to the command's process group. Unlike TerminateGroup, it allows no cleanup.
func KillGroup(cmd *exec.Cmd) error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
