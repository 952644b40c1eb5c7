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

// markRunning takes the file lock that tells Probe that the guard is running, until the returned file is closed. The
// lock is shared, because the previous server's guard may still be exiting.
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

// Probe checks that the clock guard is working. It returns ErrNotRunning if the guard has exited, or the error that
// prevents it from finding the other nodes. It returns nil if no guard has ever run on this node, as when an earlier
// release started the server.
func (g Guard) Probe() error {
	if g.Dir == "" {
		return nil
	}
	f, err := os.Open(filepath.Join(g.Dir, lockFile))
	if err != nil {
		return nil // no guard has created the lock file
	}

	// A running guard holds a shared lock, so getting an exclusive one means that it has exited.
	isUnlocked := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) == nil
	_ = f.Close() // nothing was written
	if isUnlocked {
		return ErrNotRunning
	}

	_, _, err = g.readPeers()
	return err
}
