package catchup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"

	"unibus.internal/internal/tick"
)

// lock takes an exclusive file lock on the records directory, waiting until ctx is canceled. The server of a catch-up
// run inherits the returned file. So the lock lasts until that server has exited, even if this process dies first.
func lock(ctx context.Context, recordsDir string) (*os.File, error) {
	dir, err := os.Open(recordsDir)
	if err != nil {
		return nil, err
	}

	for {
		err := syscall.Flock(int(dir.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if err == nil {
			return dir, nil
		}
		if errors.Is(err, syscall.EWOULDBLOCK) {
			err = tick.Pause(ctx, pollInterval)
		}
		if err != nil {
			return nil, errors.Join(err, dir.Close())
		}
	}
}

// WaitForExit blocks while the server of a catch-up run is using the store. It returns an error if ctx is canceled
// first. Call it before checking the store's files or starting another server on them.
func WaitForExit(ctx context.Context, recordsDir string) error {
	dir, err := lock(ctx, recordsDir)
	switch {
	case err == nil:
		return dir.Close()
	case ctx.Err() != nil:
		return fmt.Errorf("the nats-server of a catch-up run is still using the store: %w", err)
	}
	return nil // a run can't start without the lock
}
