package proc

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"syscall"

	"github.com/coreos/go-systemd/v22/daemon"
)

// SigContinue resumes a paused process.
const SigContinue = syscall.SIGCONT

// detach gives cmd its own session, so that signals from the terminal don't reach it.
func detach(cmd *exec.Cmd) { cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} }

// isDetached reports whether a process leads its group, as after detach. Its children do not.
func isDetached(pid int) bool {
	group, err := syscall.Getpgid(pid)
	return err == nil && group == pid
}

// DetachAsOwner gives cmd its own session, like detach. If the caller is root, cmd also runs as the owner of file.
func DetachAsOwner(cmd *exec.Cmd, file fs.FileInfo) {
	detach(cmd)
	if s, ok := file.Sys().(*syscall.Stat_t); ok && os.Geteuid() == 0 && s.Uid != 0 {
		cmd.SysProcAttr.Credential = &syscall.Credential{Uid: s.Uid, Gid: s.Gid}
	}
}

// OwnerOf returns the user ID of a file's owner.
func OwnerOf(file fs.FileInfo) int { return int(file.Sys().(*syscall.Stat_t).Uid) }

// TryLock takes the lock of f if it is free. Closing f releases it.
func TryLock(f *os.File) (locked bool, err error) {
	err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return false, nil
	}
	return err == nil, err
}

// ReapChildren reaps the child processes that have exited. If this process is PID 1, they include the orphans of the
// whole container. No exec.Cmd may be waiting meanwhile.
func ReapChildren() {
	for {
		if pid, _ := syscall.Wait4(-1, nil, syscall.WNOHANG, nil); pid <= 0 {
			return
		}
	}
}

// NotifyReady tells systemd that this service has started, if it runs as one.
func NotifyReady() { _, _ = daemon.SdNotify(false, daemon.SdNotifyReady) }

// FreeDiskGB returns the free space on the disk that holds dir, in GiB.
func FreeDiskGB(dir string) (free int, isKnown bool) {
	var disk syscall.Statfs_t
	err := syscall.Statfs(dir, &disk)
	return int(disk.Bavail * uint64(disk.Bsize) >> 30), err == nil
}
