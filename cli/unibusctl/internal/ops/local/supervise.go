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
	"unibus.internal/bus/stream"
)

const (
	superviseInterval = time.Second
	renewInterval     = 12 * time.Hour
	// A service that ends again soon after its restart waits twice as long each time, between these bounds.
	minRestartDelay = time.Second
	maxRestartDelay = 30 * time.Second
	// supervisorStopTimeout covers SIGTERM and SIGKILL, for the services and then for the servers.
	supervisorStopTimeout = 5 * stopTimeout

	supervisorLockFile = "supervisor.lock"
)

// Supervise is like Up, but stays: it calls ready when the cluster is healthy, and then restarts services that end, rotates
// their logs and renews the certificates. It stops the cluster and returns nil when ctx is done or the last node has moved away.
// If the start fails, it stops only what it has started, because a cluster may already run in the background.
func (c *Cluster) Supervise(ctx context.Context, o UpOptions, ready func(Started) error) (err error) {
	if err := c.prepareDir(); err != nil {
		return err
	}
	var lock *os.File
	var keys []string
	var found map[string]process // what ran before, until this call has taken it over
	err = c.withLock(ctx, func() error {
		found = maps.Clone(c.state.Processes)
		if lock, err = c.lockSupervisor(); err != nil {
			return err
		}
		if c.inventory != nil && len(c.localNodes()) == 0 {
			return nil
		}
		if c.state.Supervisor, _, err = inspectProcess(os.Getpid()); err != nil {
			return err
		}
		keys, err = c.startAll(ctx, o)
		return err
	})
	if lock == nil {
		return err
	}
	defer lock.Close() //nolint:errcheck // nothing was written
	if len(c.localNodes()) > 0 {
		var started Started
		if started, err = c.completeUp(ctx, o, keys, err); err == nil {
			err = ready(started)
		}
	}
	if err == nil {
		found = nil
		notifyReady()
		if c.natsConfEdit.failure != nil {
			c.Warn(c.natsConfEdit.failure)
		}
		for _, refusal := range c.listStartRefusals() { // the other nodes serve meanwhile
			c.Warn(refusal)
		}
		c.keepRunning(ctx)
	}
	if ctx.Err() != nil { // a requested stop is no failure, not even during the start
		err = nil
	}
	ctx = context.WithoutCancel(ctx)
	stopErr := c.withStateLock(ctx, func() error {
		keys := c.state.startedSince(found)
		if len(keys) == 0 {
			return nil
		}
		c.Infof("Stopping the cluster; its data is kept in %s.", c.ShortDir())
		return errors.Join(c.stop(ctx, keys), c.writeDescription())
	})
	return errors.Join(err, stopErr)
}

// startedSince returns the keys of the processes that are not among the earlier ones.
func (s *state) startedSince(earlier map[string]process) (keys []string) {
	for key, p := range s.Processes {
		if old, known := earlier[key]; !known || old.PID != p.PID {
			keys = append(keys, key)
		}
	}
	return keys
}

// restart is the history of one service, for its next delay.
type restart struct {
	at    time.Time
	delay time.Duration
}

// isDue reports whether a service that has ended may be started now, and if so records that start.
func (r *restart) isDue(now time.Time) bool {
	since := now.Sub(r.at)
	if since < r.delay {
		return false
	}
	if since > 2*maxRestartDelay {
		r.delay = 0
	}
	r.at = now
	r.delay = min(max(2*r.delay, minRestartDelay), maxRestartDelay)
	return true
}

// keepRunning returns when ctx is done or no node is left. It reads the state anew in each round, because other commands stop
// nodes too.
func (c *Cluster) keepRunning(ctx context.Context) {
	restarts := map[string]*restart{}
	renewedAt := c.Now()
	reported := ""
	for len(c.localNodes()) > 0 || c.inventory == nil {
		if stream.Pause(ctx, superviseInterval) != nil {
			return
		}
		reapChildren()
		err := c.withStateLock(ctx, func() error {
			err := errors.Join(c.loadInventory(), c.restartEnded(restarts)) // after a mistake the earlier inventory stays
			if c.Now().Sub(renewedAt) > renewInterval {
				renewedAt = c.Now()
				err = errors.Join(err, c.renewCertificates())
			}
			return err
		})
		if err == nil {
			reported = ""
		} else if err.Error() != reported && ctx.Err() == nil { // the other services go on
			reported = err.Error()
			c.Warn(err)
		}
	}
	c.Infof("%v", c.allMovedError())
}

func (c *Cluster) restartEnded(restarts map[string]*restart) (err error) {
	isDue := func(key string) bool {
		if restarts[key] == nil {
			restarts[key] = &restart{}
		}
		return restarts[key].isDue(c.Now())
	}
	for _, n := range c.localNodes() {
		for _, s := range services() {
			key := processKey(n.Name, s)
			log := c.logFile(n.Name, s)
			err = errors.Join(err, rotateLog(log))
			if c.isRunning(n.Name, s) || c.isHaltedServer(n.Name, s) || !isDue(key) {
				continue
			}
			c.Infof("%s has exited, and is being restarted. The last line of %s: %s", key, log, lastLines(log, 1))
			err = errors.Join(err, c.start(n.Name, s), c.writeDescription(), c.startRefusals[n.Name])
		}
		err = errors.Join(err, rotateLog(c.logFile(n.Name, storeCheck)))
		if c.isRunning(n.Name, natsServer) && !c.state.Watchers[watcherKey(n.Name)].isAlive() && isDue(processKey(n.Name, storeCheck)) {
			c.watchStore(n.Name)
		}
		if c.needsStoreGuard(n.Name) && isDue(processKey(n.Name, storeGuard)) {
			c.startStoreGuard(n.Name)
		}
	}
	return err
}

// lockSupervisor takes the lock that a supervisor holds while it runs. Unlike a pid, the lock also shows a supervisor in another
// container, whose stores must not be opened twice.
func (c *Cluster) lockSupervisor() (*os.File, error) {
	f, err := os.OpenFile(c.path(supervisorLockFile), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	locked, err := tryLock(f)
	if locked {
		return f, nil
	}
	_ = f.Close() // nothing was written
	if err != nil {
		return nil, err
	}
	return nil, bus.E(bus.Conflict, "another process is in charge of the cluster in %s: it already runs in the foreground, "+
		"as a service or in a container", c.Dir).
		WithHint("to apply a change, restart that service or container. To see its processes: %s", c.withDir("unibusctl local status"))
}

func (c *Cluster) checkNotSupervised() error {
	f, err := c.lockSupervisor()
	if err != nil {
		return err
	}
	return f.Close()
}

// stopSupervisor ends the supervisor, if there is one. Otherwise it would restart what Down stops.
func (c *Cluster) stopSupervisor(ctx context.Context) (wasRunning bool, err error) {
	if err := cmp.Or(c.checkOwner(), c.loadState()); err != nil {
		return false, err
	}
	supervisor := c.state.Supervisor
	if !supervisor.isAlive() {
		return false, c.checkNotSupervised()
	}
	if err := supervisor.signal(syscall.SIGTERM); err != nil {
		return false, err
	}
	ctx, cancel := context.WithTimeout(ctx, supervisorStopTimeout)
	defer cancel()
	return true, poll(ctx, func() error {
		if supervisor.isAlive() {
			return bus.E(bus.Unavailable, "the process that supervises the local cluster (pid %d) is still running", supervisor.PID)
		}
		return nil
	})
}
