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
	"unibus.internal/cli/unibusctl/internal/term"
)

// stopTimeout is how long a process may take to end after SIGTERM, and again after SIGKILL.
const stopTimeout = 15 * time.Second

func (c *Cluster) start(node string, s service) error {
	cmd, err := c.serviceCommand(node, s)
	if err != nil {
		return err
	}
	digest, err := c.digest(node, s)
	if err != nil {
		return err
	}
	if s == natsServer {
		c.checkStore(node)
		if isAdmitted, err := c.checkServerMayStart(node); !isAdmitted {
			return err
		}
		delete(c.state.Guards, node) // that of the former server may still be ending
	} else if c.needsStoreGuard(node) { // an earlier release has started the server
		_ = c.runStoreCommand(node, "admit") // only to note the store's mount
	}
	p, err := c.launchRecorded(node, s, cmd, digest)
	if err != nil {
		return err
	}
	c.detailf("start %-14s pid %d", processKey(node, s), p.PID) // not earlier: a closed pipe ends the command here
	c.startStoreGuard(node)
	if s != authcallout {
		c.watchStore(node)
	}
	return nil
}

// launchRecorded starts a process that later commands know, whenever this one dies. Its pid cannot be saved before it runs, so
// the intent is saved first.
func (c *Cluster) launchRecorded(node string, s service, cmd command, digest string) (process, error) {
	pending := pendingStart{Node: node, Service: s, Exe: cmd.path, Digest: digest}
	c.state.Pending = pending
	err := c.saveState()
	c.state.Pending = pendingStart{}
	if err != nil {
		return process{}, err
	}
	p, err := cmd.launch()
	if err != nil {
		return process{}, errors.Join(err, c.saveState())
	}
	c.state.recordStart(pending, p)
	if err := c.saveState(); err != nil {
		return process{}, errors.Join(err, p.signal(syscall.SIGKILL))
	}
	return p, nil
}

// startNode starts the services of a stopped node. A supervisor does that itself, so that they are its children and inherit its
// limits.
func (c *Cluster) startNode(node string) error {
	if c.state.Supervisor.isAlive() {
		c.state.Halted = slices.DeleteFunc(c.state.Halted, func(k string) bool { return k == processKey(node, natsServer) })
		return c.saveState()
	}
	for _, s := range services() {
		if err := c.start(node, s); err != nil {
			return err
		}
	}
	return c.writeDescription()
}

func nodeKeys(node string) (keys []string) {
	for _, s := range services() {
		keys = append(keys, processKey(node, s))
	}
	return keys
}

// Down stops every process, and a supervisor too. It reports whether anything was running.
func (c *Cluster) Down(ctx context.Context) (wasRunning bool, err error) {
	if !term.Exists(c.path(stateFile)) {
		return false, nil
	}
	if wasRunning, err = c.stopSupervisor(ctx); err != nil {
		return false, err
	}
	err = c.withStateLock(ctx, func() error {
		_ = c.loadInventory() // only cluster.json needs it
		wasRunning = wasRunning || slices.ContainsFunc(slices.Collect(maps.Values(c.state.Processes)), process.isAlive)
		return c.stopAll(ctx)
	})
	return wasRunning, err
}

func (c *Cluster) stopAll(ctx context.Context) error {
	for _, watcher := range c.state.Watchers { // stop ends only those whose server is listed
		_ = watcher.signal(syscall.SIGKILL) // as in stopWatch
	}
	return errors.Join(c.stop(ctx, slices.Sorted(maps.Keys(c.state.Processes))), c.writeDescription())
}

// stop ends the processes with these keys, even if ctx is done. The servers are last, because the other services need them to
// release their leases.
func (c *Cluster) stop(ctx context.Context, keys []string) error {
	var others, servers []string
	for _, key := range keys {
		if _, known := c.state.Processes[key]; known && strings.HasSuffix(key, "/"+string(natsServer)) {
			servers = append(servers, key)
		} else if known {
			others = append(others, key)
		}
	}
	err := errors.Join(c.terminate(ctx, others, stopTimeout), c.terminate(ctx, servers, stopTimeout))
	for _, key := range servers {
		if node, _, _ := strings.Cut(key, "/"); !c.isRunning(node, natsServer) {
			c.waitForStoreGuardExit(ctx, node)
			c.checkStore(node, "--thorough=0") // notes what the store holds, for the check before the next start
		}
	}
	return errors.Join(err, c.saveState())
}

// terminate sends SIGTERM to processes, and SIGKILL after the grace period. It removes them from the state when all have ended.
func (c *Cluster) terminate(ctx context.Context, keys []string, grace time.Duration) error {
	err := c.signalAndWait(ctx, keys, grace, syscall.SIGTERM, sigContinue) // a paused process must continue to receive it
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

func (c *Cluster) signalAndWait(ctx context.Context, keys []string, timeout time.Duration, signals ...syscall.Signal) error {
	for _, key := range keys {
		for _, sig := range signals {
			if err := c.state.Processes[key].signal(sig); err != nil {
				return fmt.Errorf("cannot stop %s: %w", key, err)
			}
		}
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
	defer cancel()
	return poll(ctx, func() error {
		for _, key := range keys {
			if p := c.state.Processes[key]; p.isAlive() {
				return fmt.Errorf("%s (pid %d) is still running", key, p.PID)
			}
		}
		return nil
	})
}

func (c *Cluster) reloadServer(node string) error {
	return c.state.Processes[processKey(node, natsServer)].signal(syscall.SIGHUP)
}

// withNode is like withLock, for work on one node of this machine.
func (c *Cluster) withNode(ctx context.Context, node string, work func() error) error {
	return c.withLock(ctx, func() error {
		if _, err := c.localNode(node); err != nil {
			return err
		}
		return work()
	})
}

// Restart stops the processes of one node, and starts them again. It does not wait until they are healthy.
func (c *Cluster) Restart(ctx context.Context, node string) error {
	return c.withNode(ctx, node, func() error { return c.restartNode(ctx, node) })
}

func (c *Cluster) restartNode(ctx context.Context, node string) error {
	if err := c.findPrograms(); err != nil { // before anything stops
		return err
	}
	if err := c.stop(ctx, nodeKeys(node)); err != nil {
		return err
	}
	if err := c.startNode(node); err != nil {
		return err
	}
	return c.startRefusals[node]
}

// Kill ends all processes of a node as a power cut would.
func (c *Cluster) Kill(ctx context.Context, node string) error {
	return c.withNode(ctx, node, func() error {
		keys := slices.DeleteFunc(nodeKeys(node), func(key string) bool { return !c.state.Processes[key].isAlive() })
		if len(keys) == 0 {
			return bus.E(bus.Conflict, "node %s has no running processes", node).WithHint("%s", c.withDir("unibusctl local status"))
		}
		for _, key := range keys {
			c.Infof("kill -9 %-14s pid %d", key, c.state.Processes[key].PID)
		}
		c.stopWatch(node)
		err := c.signalAndWait(ctx, keys, stopTimeout, syscall.SIGKILL)
		c.waitForStoreGuardExit(ctx, node)
		return errors.Join(err, c.writeDescription())
	})
}
