package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"unibus.internal/test/cluster"
)

const (
	serverStopTimeout = 2 * time.Second // a nats-server is killed after this
	diskProbeTimeout  = 5 * time.Second
)

// controlServer stops or starts the nats-server of a node, as its membership service
// requests. The service requests a stop while the disk or the clock is faulty, and a
// start when they may work again. controlServer starts only a nats-server that it has stopped itself.
func (l *localCluster) controlServer(ctx context.Context, node, action string) error {
	i := 0
	for n := 1; n <= nodeCount; n++ {
		if l.layout.Node(n) == node {
			i = n
		}
	}
	if i == 0 || l.state.Ports == nil {
		return fmt.Errorf("%w: UNIBUS_NODE=%q is no node that up has started", errUsage, node)
	}
	l.layout.Ports = l.state.Ports
	switch action {
	case "stop":
		return l.stopServer(ctx, i)
	case "start":
		return l.startServer(i)
	}
	return fmt.Errorf("%w: unibus-local server stop|start", errUsage)
}

func (l *localCluster) stopServer(ctx context.Context, i int) error {
	k := processKey(i, cluster.NATS)
	if l.runningProcess(i, cluster.NATS) == nil {
		return nil
	}
	l.state.Halted = append(l.state.Halted, k)
	for _, sig := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
		if err := l.signal([]string{k}, sig); err != nil {
			return err
		}
		stopCtx, cancel := context.WithTimeout(ctx, serverStopTimeout)
		err := l.waitExited(stopCtx, []string{k})
		cancel()
		if err == nil {
			delete(l.state.Processes, k)
			break
		}
	}
	l.stopWatch(i)
	l.logf("stop %s", k) // a server that waits for a frozen disk ends when the disk answers
	return errors.Join(l.saveState(), l.writeDescription())
}

func (l *localCluster) startServer(i int) error {
	k := processKey(i, cluster.NATS)
	if !l.isHalted(k) || l.runningProcess(i, cluster.NATS) != nil {
		return nil
	}
	if err := probeDisk(filepath.Join(l.layout.NodeDir(i), "state")); err != nil {
		return fmt.Errorf("%s stays stopped: its store takes no writes: %w", k, err)
	}
	return errors.Join(l.start(i, cluster.NATS), l.writeDescription())
}

// probeDisk returns an error if the disk does not store 8 MiB in a directory within
// 5 s.
func probeDisk(dir string) error {
	done := make(chan error, 1)
	go func() {
		f, err := os.CreateTemp(dir, ".probe-*")
		if err != nil {
			done <- err
			return
		}
		_, err = f.Write(make([]byte, 8<<20))
		done <- errors.Join(err, f.Sync(), f.Close(), os.Remove(f.Name()))
	}()
	select {
	case err := <-done:
		return err
	case <-time.After(diskProbeTimeout):
		return errors.New("no answer")
	}
}
