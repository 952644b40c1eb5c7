package cluster

import (
	"context"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"time"
)

// StoreGuard is the process that guards a server's disk and clock. It runs only under Supervise.
const StoreGuard Service = "guard"

// HaltCommand is the value of UNIBUS_STOP_SERVER for the nodes that a test supervises.
const HaltCommand = "/usr/bin/touch"

// restartDelay is RestartSec of unibus-nats.service.
const restartDelay = 2 * time.Second

// Supervise stands in for systemd (unibus-nats.service and unibus-halt.service) for node i's nats-server, until the
// test ends or calls stop. It runs the disk and clock guard, stops and starts the server when the membership service
// asks, and restarts a server that has exited.
func (c *Cluster) Supervise(i int) (stop func()) {
	c.t.Helper()
	if c.Alive(i, NATS) {
		if err := c.startGuard(i); err != nil {
			c.t.Fatal(err)
		}
	}

	// The membership service makes a request by running HaltCommand, which creates a file named "start" or "stop" in
	// its working directory. Removing the file consumes the request.
	takeRequest := func(verb string) bool { return os.Remove(filepath.Join(c.NodeDir(i), "log", verb)) == nil }

	ctx, cancel := context.WithCancel(c.t.Context())
	var loop sync.WaitGroup
	loop.Go(func() {
		for isHalted := false; ctx.Err() == nil; Wait(ctx, 100*time.Millisecond) {
			switch {
			case takeRequest("start"):
				isHalted = false
			case takeRequest("stop"):
				isHalted = true
				_ = c.proc(i, NATS).Signal(syscall.SIGKILL)
			case !isHalted && !c.Alive(i, NATS):
				if err := c.startIfAdmitted(i); err != nil {
					Wait(ctx, restartDelay)
				}
			}
		}
	})

	stop = func() { cancel(); loop.Wait() }
	c.t.Cleanup(stop)
	return stop
}

// startIfAdmitted restarts node i's nats-server as its systemd unit would. It checks the store, and starts the server
// and its guard only if `store admit` approves the node's disk and clock.
func (c *Cluster) startIfAdmitted(i int) error {
	c.stopStoreWatch(i)
	c.checkStore(i)

	admit, err := c.storeCommand(i, "admit")
	if err != nil {
		return err
	}
	if err := admit.Run(); err != nil {
		return err
	}

	if err := c.start(procKey{i, NATS}); err != nil {
		return err
	}
	return c.startGuard(i)
}

// startGuard starts the process that guards the disk and clock of node i's running nats-server.
func (c *Cluster) startGuard(i int) error {
	cmd, err := c.storeCommand(i, "guard", "--pid", strconv.Itoa(c.PID(i, NATS)))
	if err != nil {
		return err
	}
	return c.launch(procKey{i, StoreGuard}, cmd)
}

// IsFrozen reports whether the server of node i is stopped by SIGSTOP.
func (c *Cluster) IsFrozen(i int) bool { return c.proc(i, NATS).Stopped() }
