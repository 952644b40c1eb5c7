//go:build !linux

package catchup

import "syscall"

// dieWithParent returns no attributes, because nodes run only on Linux.
func dieWithParent() *syscall.SysProcAttr { return nil }
