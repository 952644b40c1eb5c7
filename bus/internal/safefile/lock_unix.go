//go:build unix

package safefile

import (
	"os"
	"syscall"
)

// Lock takes an exclusive lock on the file at path, and blocks until it gets the lock. The file is created if
// needed and never removed. The system releases the lock when the process ends, even after a crash.
func Lock(path string) (unlock func(), err error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX); err != nil {
		_ = f.Close()
		return nil, err
	}
	return func() { _ = f.Close() }, nil
}

// IsOwn reports whether a file belongs to the user of this process.
func IsOwn(info os.FileInfo) bool {
	stat, ok := info.Sys().(*syscall.Stat_t)
	return ok && int(stat.Uid) == os.Geteuid()
}
