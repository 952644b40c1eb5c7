package procgroup

import "os/exec"

// Detach does nothing. It is untested on Windows, and docs/operate/install.md lists the limitations.
func Detach(*exec.Cmd) {}
