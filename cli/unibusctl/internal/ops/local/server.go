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

// HaltServer stops the nats-server of a node. Its membership service requests this while the disk or the clock is faulty.
func (c *Cluster) HaltServer(ctx context.Context, node string) error {
	return c.withNode(ctx, node, func() error {
		if !c.isRunning(node, natsServer) {
			return nil
		}
		key := processKey(node, natsServer)
		c.state.Halted = append(c.state.Halted, key)
		_ = c.terminate(ctx, []string{key}, serverStopTimeout) // a server that waits for a frozen disk ends when the disk responds
		c.stopWatch(node)
		c.Infof("stop %s", key)
		return errors.Join(c.saveState(), c.writeDescription())
	})
}

// ResumeServer starts the nats-server of a node if HaltServer or the clock guard has stopped it, and if its disk takes writes.
func (c *Cluster) ResumeServer(ctx context.Context, node string) error {
	// A membership service calls this every few seconds while its server is down, and must not delay other commands.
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
		return c.startHaltedServer(node)
	})
}

// probeDisk returns an error unless the disk stores diskProbeBytes in a directory in time.
func probeDisk(dir string) error {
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
