package local

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"os"
	"syscall"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/local/proc"
	"unibus.internal/internal/natsd/stream"
)

const (
	superviseInterval = time.Second
	renewInterval     = 12 * time.Hour
	// A service that exits again soon after a restart waits twice as long each time, within these bounds.
	minRestartDelay = time.Second
	maxRestartDelay = 30 * time.Second
	// supervisorStopTimeout covers SIGTERM and SIGKILL, for the services and then for the servers.
	supervisorStopTimeout = 5 * stopTimeout

	supervisorLockFile = "supervisor.lock"
)

// Supervise starts the cluster as Up does, and then stays in the foreground. It calls ready once the cluster is
// healthy. From then on, it restarts services that exit, rotates their logs and renews the certificates. When ctx is
// canceled or the last node has moved to another host, it stops the cluster and returns nil.
//
// It has four phases. An error in one is kept in err, and skips the work of the following ones, but the last phase
// always cleans up.
func (c *Cluster) Supervise(ctx context.Context, o UpOptions, ready func(Started) error) (err error) {
	if err := c.prepareDir(); err != nil {
		return err
	}

	// Phase 1: become the supervisor, and start the services.
	var supervisorLock *os.File
	var startedKeys []string
	var leaveRunning map[string]proc.Process // the processes that the cleanup must not stop
	err = c.withLock(ctx, func() error {
		leaveRunning = maps.Clone(c.state.Processes) // the cluster may already be running in the background
		if err := c.checkLevelBeforeUp(ctx); err != nil {
			return err
		}
		if supervisorLock, err = c.lockSupervisor(); err != nil {
			return err
		}
		if c.Inventory != nil && len(c.LocalNodes()) == 0 {
			return nil // all nodes have moved away
		}
		if c.state.Supervisor, _, err = proc.Inspect(os.Getpid()); err != nil {
			return err
		}
		startedKeys, err = c.startAll(ctx, o)
		return err
	})

	// Without the supervisor's lock, nothing was started, so there is nothing to clean up.
	if supervisorLock == nil {
		return err
	}
	defer supervisorLock.Close() //nolint:errcheck // nothing was written

	// Phase 2: wait until the cluster is healthy. If phase 1 failed, finishOrAbortUp passes its error on.
	if len(c.LocalNodes()) > 0 {
		var started Started
		started, err = c.finishOrAbortUp(ctx, o, startedKeys, err)
		if err == nil && c.awaitsConversion { // keep running, because the conversion needs the servers
			c.Warn(c.waitingError())
		} else if err == nil {
			err = ready(started)
		}
	}

	// Phase 3: supervise. The start has succeeded, so all processes are ours now, including those that ran before.
	if err == nil {
		leaveRunning = nil
		proc.NotifyReady()
		if c.natsConfEdit.failure != nil { // an edit of nats.conf was rolled back
			c.Warn(c.natsConfEdit.failure)
		}
		if c.accountRefusal != nil {
			c.Warn(c.accountRefusal)
		}
		for _, refusal := range c.listStartRefusals() { // servers that a disk or clock check kept from starting; the other nodes serve clients meanwhile
			c.Warn(refusal)
		}
		c.keepRunning(ctx) // blocks until it is time to stop
	}

	// Phase 4: stop every process that isn't in leaveRunning. A requested stop isn't a failure, even during the start.
	if ctx.Err() != nil {
		err = nil
	}
	ctx = context.WithoutCancel(ctx)
	stopErr := c.withLockSkippingInventory(ctx, func() error {
		keysToStop := c.state.startedSince(leaveRunning)
		if len(keysToStop) == 0 {
			return nil
		}
		c.Infof("Stopping the cluster; its data is kept in %s.", c.ShortDir())
		return errors.Join(c.stop(ctx, keysToStop), c.writeDescription())
	})
	return errors.Join(err, stopErr)
}

// startedSince returns the keys of the recorded processes that aren't in earlier.
func (s *state) startedSince(earlier map[string]proc.Process) (keys []string) {
	for key, p := range s.Processes {
		if old, known := earlier[key]; !known || old.PID != p.PID {
			keys = append(keys, key)
		}
	}
	return keys
}

// restartBackoff tracks the restarts of one service, to compute the delay before its next one.
type restartBackoff struct {
	lastStart time.Time
	delay     time.Duration
}

// allowRestart reports whether a service that has exited may be restarted now. If so, it records the restart and
// doubles the delay before the next one.
func (r *restartBackoff) allowRestart(now time.Time) bool {
	sinceLastStart := now.Sub(r.lastStart)
	if sinceLastStart < r.delay {
		return false
	}

	if sinceLastStart > 2*maxRestartDelay { // the service ran for a while, so reset the backoff
		r.delay = 0
	}
	r.lastStart = now
	r.delay = min(max(2*r.delay, minRestartDelay), maxRestartDelay)
	return true
}

// keepRunning is the supervisor's loop. It restarts services that have exited and periodically renews the certificates,
// until ctx is canceled or no node is left on this host. It reloads the state in each round, because other commands
// also stop nodes.
func (c *Cluster) keepRunning(ctx context.Context) {
	backoffs := map[string]*restartBackoff{}
	renewedAt := c.Now()
	lastReported := ""

	for len(c.LocalNodes()) > 0 || c.Inventory == nil { // a nil inventory hasn't been loaded yet
		if stream.Pause(ctx, superviseInterval) != nil {
			return
		}
		proc.ReapChildren() // collect the exit status of child processes

		err := c.withLockSkippingInventory(ctx, func() error {
			err := errors.Join(c.LoadInventory(), c.restartExited(ctx, backoffs)) // if the inventory is invalid, the previous one stays in use
			if c.Now().Sub(renewedAt) > renewInterval {
				renewedAt = c.Now()
				err = errors.Join(err, c.renewCertificates())
			}
			return err
		})

		if err == nil {
			lastReported = ""
		} else if err.Error() != lastReported && ctx.Err() == nil { // warn once and continue, because the other services still need supervising
			lastReported = err.Error()
			c.Warn(err)
		}
	}
	c.Infof("%v", c.allMovedError())
}

// restartExited restarts the local services and store helper processes that have exited, subject to each one's backoff.
// It doesn't restart a server that was stopped on purpose (halted). It also rotates the logs. It continues after
// errors, and returns them all.
func (c *Cluster) restartExited(ctx context.Context, backoffs map[string]*restartBackoff) (err error) {
	mayRestart := func(key string) bool {
		if backoffs[key] == nil {
			backoffs[key] = &restartBackoff{}
		}
		return backoffs[key].allowRestart(c.Now())
	}

	for _, n := range c.LocalNodes() {
		for _, s := range services() {
			err = errors.Join(err, proc.RotateLog(c.logFile(n.Name, s)))
			if c.isRunning(n.Name, s) || c.isHaltedServer(n.Name, s) || !mayRestart(processKey(n.Name, s)) {
				continue
			}
			err = errors.Join(err, c.restartService(ctx, n.Name, s))
		}

		// While its server runs, a node also needs two helper processes: one checks the store in the background, and
		// the guard kills the server if the disk under the store is swapped.
		err = errors.Join(err, proc.RotateLog(c.logFile(n.Name, storeCheck)))
		if c.isRunning(n.Name, NATSServer) && !c.state.Watchers[watcherKey(n.Name)].IsAlive() &&
			mayRestart(processKey(n.Name, storeCheck)) {
			c.Store(n.Name).restartWatch()
		}
		if c.Store(n.Name).needsGuard() && mayRestart(processKey(n.Name, storeGuard)) {
			c.Store(n.Name).startGuard()
		}
	}
	return err
}

// restartService starts a service that has exited, and refreshes cluster.json. It returns an error if a server is kept
// from starting by its configuration, disk or clock.
func (c *Cluster) restartService(ctx context.Context, node string, s Service) error {
	if s == NATSServer {
		if err := c.checkServerConf(ctx, node); err != nil {
			return bus.E(bus.Invalid, "nats-server of %s has exited, and starts again once its configuration is corrected: %w", node, err)
		}
	}

	log := c.logFile(node, s)
	c.Infof("%s has exited, and is being restarted. The last line of %s: %s", processKey(node, s), log, proc.LastLines(log, 1))
	return errors.Join(c.start(node, s), c.writeDescription(), c.startRefusals[node])
}

// lockSupervisor takes the file lock that a supervisor holds while it runs, or returns a bus.Conflict error if another
// supervisor has it. Closing the result releases the lock. Unlike a pid, the lock also reveals a supervisor in another
// container, whose stores must not be opened twice.
func (c *Cluster) lockSupervisor() (*os.File, error) {
	f, err := os.OpenFile(c.Path(supervisorLockFile), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}

	locked, err := proc.TryLock(f)
	if locked {
		return f, nil
	}

	_ = f.Close() // nothing was written
	if err != nil {
		return nil, err
	}
	return nil, bus.E(bus.Conflict, "another process is in charge of the cluster in %s: it already runs in the foreground, "+
		"as a service or in a container", c.Dir).
		WithHint("to apply a change, restart that service or container. To see its processes: %s", c.WithDir("unibusctl local status"))
}

func (c *Cluster) checkNotSupervised() error {
	f, err := c.lockSupervisor()
	if err != nil {
		return err
	}
	return f.Close()
}

// stopSupervisor terminates the supervisor process, if there is one, and waits for it to exit. Otherwise it would
// restart the services that Down stops.
func (c *Cluster) stopSupervisor(ctx context.Context) (wasRunning bool, err error) {
	if err := cmp.Or(c.checkOwner(), c.LoadState()); err != nil {
		return false, err
	}

	supervisor := c.state.Supervisor
	if !supervisor.IsAlive() {
		return false, c.checkNotSupervised() // a supervisor in another container shows only by its lock
	}

	if err := supervisor.Signal(syscall.SIGTERM); err != nil {
		return false, err
	}

	ctx, cancel := context.WithTimeout(ctx, supervisorStopTimeout)
	defer cancel()
	return true, poll(ctx, func() error {
		if supervisor.IsAlive() {
			return bus.E(bus.Unavailable, "the process that supervises the local cluster (pid %d) is still running", supervisor.PID)
		}
		return nil
	})
}
