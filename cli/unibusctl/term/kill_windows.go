package term

import "os/exec"

func KillGroup(cmd *exec.Cmd) error { return cmd.Process.Kill() }
