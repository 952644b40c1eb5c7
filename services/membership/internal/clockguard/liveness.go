package clockguard

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
)

// lockFile is locked for as long as Watch runs. The membership service runs as another user, and cannot see the guard's process.
const lockFile = "clock-guard.lock"

// ErrNotRunning means that the guard has exited.
var ErrNotRunning = errors.New("the clock guard is not running")

// markRunning shows Probe that the guard runs, until the file is closed. The lock is shared, because the guard of the previous
// server may still be exiting.
func (g Guard) markRunning() (*os.File, error) {
	if err := os.MkdirAll(g.Dir, 0o700); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(filepath.Join(g.Dir, lockFile), os.O_RDONLY|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	return f, errors.Join(f.Chmod(0o644), syscall.Flock(int(f.Fd()), syscall.LOCK_SH))
}

// Probe returns ErrNotRunning, or the error that keeps the guard from finding the other nodes. It returns nil if no guard has ever
// run on this node, as when an earlier release started the server.
func (g Guard) Probe() error {
	if g.Dir == "" {
		return nil
	}
	f, err := os.Open(filepath.Join(g.Dir, lockFile))
	if err != nil {
		return nil
	}
	isUnlocked := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) == nil
	_ = f.Close() // nothing was written
	if isUnlocked {
		return ErrNotRunning
	}
	_, _, err = g.readPeers()
	return err
}
