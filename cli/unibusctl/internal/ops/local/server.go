package local

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"
)

const (
	serverStopTimeout = 2 * time.Second // a nats-server is killed after this
	diskProbeTimeout  = 5 * time.Second
	diskProbeBytes    = 8 << 20
)

// HaltServer stops the node's nats-server, and marks it as halted so that it isn't restarted automatically. The node's
// Membership service requests this while the disk or the clock is faulty.
func (s Store) HaltServer(ctx context.Context) error {
	return s.cluster.withNode(ctx, s.node, func() error {
		if !s.cluster.IsRunning(s.node, NATSServer) {
			return nil
		}

		key := ProcessKey(s.node, NATSServer)
		s.cluster.state.Halted = append(s.cluster.state.Halted, key)

		// A timeout is ignored: a server that is blocked on a frozen disk exits once the disk responds.
		_ = s.cluster.terminate(ctx, []string{key}, serverStopTimeout)
		s.stopWatch()
		s.cluster.Infof("stop %s", key)
		return errors.Join(s.cluster.saveState(), s.cluster.writeDescription())
	})
}

// ResumeServer restarts the node's nats-server after HaltServer or the clock check has stopped it, provided that its disk
// passes the checks and accepts writes.
func (s Store) ResumeServer(ctx context.Context) error {
	// Check without the lock first. The membership service calls this every few seconds while its server is down, and
	// must not delay other commands.
	if err := s.cluster.LoadState(); err != nil || !s.isAwaitingResume() {
		return err
	}

	return s.cluster.withNode(ctx, s.node, func() error {
		if !s.isAwaitingResume() || s.cluster.IsRunning(s.node, NATSServer) {
			return nil
		}

		key := ProcessKey(s.node, NATSServer)
		if err := s.checkDisk(); err != nil {
			return err
		}
		if err := probeDisk(s.cluster.Path(s.node, "state")); err != nil {
			return fmt.Errorf("process %s stays stopped because of a disk problem: its store takes no writes: %w", key, err)
		}
		return s.startHaltedServer(ctx)
	})
}

// probeDisk returns an error unless a test file can be written and synced in dir within diskProbeTimeout.
func probeDisk(dir string) error {
	// Write in a goroutine, because a frozen disk blocks the calls.
	done := make(chan error, 1)
	go func() {
		f, err := os.CreateTemp(dir, ".probe-*")
		if err != nil {
			done <- err
			return
		}
		_, err = f.Write(make([]byte, diskProbeBytes))
		done <- errors.Join(err, f.Sync(), f.Close(), os.Remove(f.Name()))
	}()

	select {
	case err := <-done:
		return err
	case <-time.After(diskProbeTimeout):
		return errors.New("no response")
	}
}
