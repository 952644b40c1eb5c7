//go:build !linux

package local

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"syscall"
)

// Open rejects systems other than Linux, so nothing calls these stubs.

const sigContinue = syscall.Signal(0)

func detach(*exec.Cmd) {}

func isDetached(int) bool { return false }

func detachAsOwner(*exec.Cmd, fs.FileInfo) {}

func ownerOf(fs.FileInfo) int { return -1 }

func tryLock(*os.File) (bool, error) { return false, errors.ErrUnsupported }

func reapChildren() {}

func notifyReady() {}

func freeDiskGB(string) (free int, isKnown bool) { return 0, false }
