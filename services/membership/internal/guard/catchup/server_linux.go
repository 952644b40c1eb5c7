package catchup

import "syscall"

// dieWithParent returns the attributes of a child process that the kernel kills if this process dies.
func dieWithParent() *syscall.SysProcAttr { return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} }
