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

// HaltServer stops a node's nats-server, and marks it as halted so that it isn't restarted automatically. The node's
// membership service requests this while the disk or the clock is faulty.
func (c *Cluster) HaltServer(ctx context.Context, node string) error {
	return c.withNode(ctx, node, func() error {
		if !c.isRunning(node, natsServer) {
			return nil
		}

		key := processKey(node, natsServer)
		c.state.Halted = append(c.state.Halted, key)

		// A timeout is ignored: a server that is blocked on a frozen disk exits once the disk responds.
		_ = c.terminate(ctx, []string{key}, serverStopTimeout)
		c.stopStoreWatch(node)
		c.Infof("stop %s", key)
		return errors.Join(c.saveState(), c.writeDescription())
	})
}

// ResumeServer restarts a node's nats-server after HaltServer or the clock check has stopped it, provided that its disk
// passes the checks and accepts writes.
func (c *Cluster) ResumeServer(ctx context.Context, node string) error {
	// Check without the lock first. The membership service calls this every few seconds while its server is down, and
	// must not delay other commands.
	if err := c.loadState(); err != nil || !c.isAwaitingResume(node) {
		return err
	}

	return c.withNode(ctx, node, func() error {
		if !c.isAwaitingResume(node) || c.isRunning(node, natsServer) {
			return nil
		}

		key := processKey(node, natsServer)
		if err := c.checkDisk(node); err != nil {
			return err
		}
		if err := probeDisk(c.path(node, "state")); err != nil {
			return fmt.Errorf("process %s stays stopped because of a disk problem: its store takes no writes: %w", key, err)
		}
		return c.startHaltedServer(ctx, node)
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
