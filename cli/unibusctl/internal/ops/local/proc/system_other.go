//go:build !linux

package proc

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"syscall"
)

// local.Open rejects systems other than Linux, so nothing calls these stubs.

const SigContinue = syscall.Signal(0)

func detach(*exec.Cmd) {}

func isDetached(int) bool { return false }

func DetachAsOwner(*exec.Cmd, fs.FileInfo) {}

func OwnerOf(fs.FileInfo) int { return -1 }

func TryLock(*os.File) (bool, error) { return false, errors.ErrUnsupported }

func ReapChildren() {}

func NotifyReady() {}

func FreeDiskGB(string) (free int, isKnown bool) { return 0, false }
