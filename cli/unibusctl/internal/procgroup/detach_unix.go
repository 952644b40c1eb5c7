//go:build unix

package procgroup

import (
	"os/exec"
	"syscall"
)

// Detach runs cmd in its own process group, so that Ctrl-C reaches neither it nor its children.
func Detach(cmd *exec.Cmd) { cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} }
