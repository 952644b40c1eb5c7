package local

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"syscall"

	"github.com/coreos/go-systemd/v22/daemon"
)

const sigContinue = syscall.SIGCONT

// detach gives cmd its own session, so that signals from the terminal don't reach it.
func detach(cmd *exec.Cmd) { cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} }

// isDetached reports whether a process leads its group, as after detach. Its children do not.
func isDetached(pid int) bool {
	group, err := syscall.Getpgid(pid)
	return err == nil && group == pid
}

// detachAsOwner gives cmd its own session, like detach. If the caller is root, cmd also runs as the owner of file.
func detachAsOwner(cmd *exec.Cmd, file fs.FileInfo) {
	detach(cmd)
	if s, ok := file.Sys().(*syscall.Stat_t); ok && os.Geteuid() == 0 && s.Uid != 0 {
		cmd.SysProcAttr.Credential = &syscall.Credential{Uid: s.Uid, Gid: s.Gid}
	}
}

func ownerOf(file fs.FileInfo) int { return int(file.Sys().(*syscall.Stat_t).Uid) }

// tryLock takes the lock of f if it is free. Closing f releases it.
func tryLock(f *os.File) (locked bool, err error) {
	err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return false, nil
	}
	return err == nil, err
}

// reapChildren reaps the child processes that have exited. If this process is PID 1, they include the orphans of the
// whole container. No exec.Cmd may be waiting meanwhile.
func reapChildren() {
	for {
		if pid, _ := syscall.Wait4(-1, nil, syscall.WNOHANG, nil); pid <= 0 {
			return
		}
	}
}

func notifyReady() { _, _ = daemon.SdNotify(false, daemon.SdNotifyReady) }

func freeDiskGB(dir string) (free int, isKnown bool) {
	var disk syscall.Statfs_t
	err := syscall.Statfs(dir, &disk)
	return int(disk.Bavail * uint64(disk.Bsize) >> 30), err == nil
}
