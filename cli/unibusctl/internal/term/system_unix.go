//go:build unix

package term

import (
	"os/exec"
	"os/signal"
	"syscall"
)

// SetProcessGroup runs cmd in its own process group, so that Ctrl-C reaches neither it nor its children.
func SetProcessGroup(cmd *exec.Cmd) { cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} }

// ignoreSIGTTIN makes terminal reads fail while the process is in the background, instead of stopping it.
func ignoreSIGTTIN() { signal.Ignore(syscall.SIGTTIN) }
