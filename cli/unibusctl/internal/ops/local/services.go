package local

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"syscall"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/local/proc"
)

// stopTimeout is how long a process may take to exit after SIGTERM, and again after SIGKILL. Before that, a server has
// as long to say whether it can stop cleanly.
const stopTimeout = 15 * time.Second

// start launches one service of a node, and records it in the state file. It also starts two helpers for the node's
// JetStream store: a guard, which kills the server if its disk is swapped, and a background check for corruption.
//
// A nats-server isn't launched if its disk or clock is wrong. That isn't an error: the reason goes into
// c.startRefusals, and start returns nil.
func (c *Cluster) start(node string, svc Service) error { return c.startWith(node, svc, nil) }

// startWith is start with extra environment variables. They apply to this launch only, and don't count as part of the
// service's configuration.
func (c *Cluster) startWith(node string, svc Service, extraEnv map[string]string) error {
	cmd, err := c.serviceCommand(node, svc)
	if err != nil {
		return err
	}
	maps.Copy(cmd.Env, extraEnv)
	digest, err := c.digest(node, svc) // a fingerprint of the service's configuration
	if err != nil {
		return err
	}

	if svc == NATSServer {
		if mayStart, err := c.Store(node).prepareServerStart(); !mayStart {
			return err // nil if a check has refused the start
		}
		delete(c.state.Guards, node) // the previous server's guard may still be exiting
		c.ServerConfs().saveLoadedConf(node)
	}

	p, err := c.launchRecorded(node, svc, cmd, digest)
	if err != nil {
		return err
	}

	// Print only after the process is recorded, because writing to a closed pipe kills this command.
	c.Detailf("start %-14s pid %d", ProcessKey(node, svc), p.PID)

	c.Store(node).startGuard()

	// The check reads the server's store, and runs from the membership service's binary. So it is restarted with either
	// of those.
	if svc != AuthCallout {
		c.Store(node).restartWatch()
	}
	return nil
}

// launchRecorded starts cmd as service s of a node, and records the process in the state file. Later commands can find
// the process even if this one dies at any point.
func (c *Cluster) launchRecorded(node string, s Service, cmd proc.Command, digest string) (proc.Process, error) {
	// The pid isn't known before the process runs, so first save the intent to start it.
	pending := pendingStart{Node: node, Service: s, Exe: cmd.Path, Digest: digest}
	c.state.Pending = pending
	err := c.saveState()
	c.state.Pending = pendingStart{}
	if err != nil {
		return proc.Process{}, err
	}

	p, err := cmd.Launch()
	if err != nil {
		return proc.Process{}, errors.Join(err, c.saveState())
	}

	c.state.recordStart(pending, p)
	if err := c.saveState(); err != nil { // don't leave a process that isn't recorded
		return proc.Process{}, errors.Join(err, p.Signal(syscall.SIGKILL))
	}
	return p, nil
}

// startNode starts the services of a stopped node. If a supervisor is running, it leaves the start to the supervisor,
// so that the services are its children and inherit its limits.
func (c *Cluster) startNode(node string) error {
	if c.state.Supervisor.IsAlive() {
		// The supervisor starts every server that isn't listed as halted.
		c.state.Halted = slices.DeleteFunc(c.state.Halted, func(k string) bool { return k == ProcessKey(node, NATSServer) })
		return c.saveState()
	}

	for _, s := range Services() {
		if err := c.start(node, s); err != nil {
			return err
		}
	}
	return c.writeDescription()
}

func nodeProcessKeys(node string) (keys []string) {
	for _, s := range Services() {
		keys = append(keys, ProcessKey(node, s))
	}
	return keys
}

// Down stops every process of the cluster, including a supervisor. It reports whether anything was running.
func (c *Cluster) Down(ctx context.Context) (wasRunning bool, err error) {
	if !localfile.Exists(c.Path(stateFile)) {
		return false, nil
	}
	if wasRunning, err = c.stopSupervisor(ctx); err != nil {
		return false, err
	}

	err = c.withLockSkippingInventory(ctx, func() error {
		_ = c.LoadInventory() // an invalid inventory must not prevent the stop; only cluster.json needs it
		wasRunning = wasRunning || slices.ContainsFunc(slices.Collect(maps.Values(c.state.Processes)), proc.Process.IsAlive)
		return c.stopAll(ctx)
	})
	return wasRunning, err
}

// stopAll stops all recorded processes, including the background checks of the stores.
func (c *Cluster) stopAll(ctx context.Context) error {
	// Kill the store checks here, because stop ends only those whose server is in the state file.
	for _, watcher := range c.state.Watchers {
		_ = watcher.Signal(syscall.SIGKILL) // they may be killed at any time
	}
	return errors.Join(c.stop(ctx, slices.Sorted(maps.Keys(c.state.Processes))), c.writeDescription())
}

// stop terminates the processes with the given keys (see processKey), even if ctx is canceled, and saves the state. It
// then runs a quick check of each stopped server's store.
func (c *Cluster) stop(ctx context.Context, keys []string) error {
	var serviceKeys, serverKeys []string
	for _, key := range keys {
		if _, known := c.state.Processes[key]; known && isServerKey(key) {
			serverKeys = append(serverKeys, key)
		} else if known {
			serviceKeys = append(serviceKeys, key)
		}
	}

	// Stop the servers last, because the other services need them to release their leases.
	err := errors.Join(c.terminate(ctx, serviceKeys, stopTimeout), c.terminate(ctx, serverKeys, stopTimeout))

	for _, key := range serverKeys {
		if node, _, _ := strings.Cut(key, "/"); !c.IsRunning(node, NATSServer) {
			c.Store(node).waitForGuardExit(ctx)
			c.Store(node).check("--thorough=0") // records what the store holds, for the check before the next start
		}
	}
	return errors.Join(err, c.saveState())
}

// terminate sends SIGTERM to the processes with the given keys, and SIGKILL if they outlast the grace period. A server
// that may still be replaying its metadata gets only SIGKILL. Once all have exited, terminate removes them from the state.
func (c *Cluster) terminate(ctx context.Context, keys []string, grace time.Duration) error {
	if err := c.killReplayingServers(ctx, keys, grace); err != nil {
		return err
	}

	err := c.signalAndWait(ctx, keys, grace, syscall.SIGTERM, proc.SigContinue) // a paused process must be continued to handle SIGTERM
	if err != nil {
		err = c.signalAndWait(ctx, keys, grace, syscall.SIGKILL)
	}
	if err != nil {
		return err
	}

	for _, key := range keys {
		delete(c.state.Processes, key)
	}
	return nil
}

// signalAndWait sends the signals to the processes with the given keys, and waits up to timeout for them to exit, even
// if ctx is canceled.
func (c *Cluster) signalAndWait(ctx context.Context, keys []string, timeout time.Duration, signals ...syscall.Signal) error {
	for _, key := range keys {
		for _, sig := range signals {
			if err := c.state.Processes[key].Signal(sig); err != nil {
				return fmt.Errorf("cannot stop %s: %w", key, err)
			}
		}
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
	defer cancel()
	return Poll(ctx, func() error {
		for _, key := range keys {
			if p := c.state.Processes[key]; p.IsAlive() {
				return fmt.Errorf("%s (pid %d) is still running", key, p.PID)
			}
		}
		return nil
	})
}

// ReloadServer tells a node's nats-server to load its files, without waiting for the outcome.
func (c *Cluster) ReloadServer(node string) error {
	c.ServerConfs().saveLoadedConf(node)
	return c.state.Processes[ProcessKey(node, NATSServer)].Signal(syscall.SIGHUP)
}

// withNode runs work under the cluster's lock, after checking that node is a node on this host.
func (c *Cluster) withNode(ctx context.Context, node string, work func() error) error {
	return c.WithLock(ctx, func() error {
		if _, err := c.localNode(node); err != nil {
			return err
		}
		return work()
	})
}

// restartNode stops a node's services and starts them again. It returns an error if the disk or clock check keeps the
// server from starting.
func (c *Cluster) restartNode(ctx context.Context, node string) error {
	if err := c.FindPrograms(); err != nil { // fail before anything is stopped
		return err
	}
	if err := c.stop(ctx, nodeProcessKeys(node)); err != nil {
		return err
	}
	if err := c.startNode(node); err != nil {
		return err
	}
	return c.startRefusals[node]
}

// Kill sends SIGKILL to all processes of a node, to simulate a power cut.
func (c *Cluster) Kill(ctx context.Context, node string) error {
	return c.withNode(ctx, node, func() error {
		keys := slices.DeleteFunc(nodeProcessKeys(node), func(key string) bool { return !c.state.Processes[key].IsAlive() })
		if len(keys) == 0 {
			return bus.E(bus.Conflict, "node %s has no running processes", node).WithHint("%s", c.WithDir("unibusctl local status"))
		}

		for _, key := range keys {
			c.Infof("kill -9 %-14s pid %d", key, c.state.Processes[key].PID)
		}
		c.Store(node).stopWatch()
		err := c.signalAndWait(ctx, keys, stopTimeout, syscall.SIGKILL)
		c.Store(node).waitForGuardExit(ctx)
		return errors.Join(err, c.writeDescription())
	})
}
