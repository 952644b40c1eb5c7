package term

import "os/exec"

// These fallbacks are untested on Windows. docs/operate/install.md lists their limitations.

func SetProcessGroup(*exec.Cmd) {}

func ignoreSIGTTIN() {}
