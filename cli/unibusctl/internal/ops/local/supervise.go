package local

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"os"
	"slices"
	"syscall"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/local/proc"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/tick"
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

// Supervisor is this process in its role of keeping the cluster's processes running.
type Supervisor struct {
	*Cluster
	supervisorLock *os.File
	leaveRunning   map[string]proc.Process // the processes that Close must not stop
}

// BecomeSupervisor makes this process the cluster's only supervisor. The caller must hold the cluster's lock, and must
// call Close on the result.
func (c *Cluster) BecomeSupervisor() (*Supervisor, error) {
	self, _, err := proc.Inspect(os.Getpid())
	if err != nil {
		return nil, err
	}
	supervisorLock, err := c.lockSupervisor()
	if err != nil {
		return nil, err
	}

	c.state.Supervisor = self
	alreadyRunning := maps.Clone(c.state.Processes) // the cluster may be running in the background
	return &Supervisor{Cluster: c, supervisorLock: supervisorLock, leaveRunning: alreadyRunning}, nil
}

// Close stops the cluster's processes, even if ctx is canceled, and ends the supervision. Unless KeepRunning was
// called, it leaves alone those that ran before BecomeSupervisor.
func (s *Supervisor) Close(ctx context.Context) error {
	defer s.supervisorLock.Close() //nolint:errcheck // nothing was written

	return s.withLockSkippingInventory(context.WithoutCancel(ctx), func() error {
		keys := s.state.startedSince(s.leaveRunning)
		if len(keys) == 0 {
			return nil
		}
		s.Infof("Stopping the cluster; its data is kept in %s.", s.ShortDir())
		return s.Stop(ctx, keys)
	})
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

// KeepRunning is the supervisor's loop. It restarts services that have exited and periodically renews the certificates,
// until ctx is canceled or no node is left on this host. It reloads the state in each round, because other commands
// also stop nodes.
func (s *Supervisor) KeepRunning(ctx context.Context) {
	s.leaveRunning = nil // the start has succeeded, so all processes are ours now
	backoffs := map[string]*restartBackoff{}
	renewedAt := s.Now()
	lastReported := ""

	for len(s.LocalNodes()) > 0 || s.Inventory == nil { // a nil inventory hasn't been loaded yet
		if tick.Pause(ctx, superviseInterval) != nil {
			return
		}
		proc.ReapChildren() // collect the exit status of child processes

		err := s.withLockSkippingInventory(ctx, func() error {
			err := errors.Join(s.LoadInventory(), s.restartExited(ctx, backoffs)) // if the inventory is invalid, the previous one stays in use
			if s.Now().Sub(renewedAt) > renewInterval {
				renewedAt = s.Now()
				err = errors.Join(err, s.renewCertificates())
			}
			return err
		})

		if err == nil {
			lastReported = ""
		} else if err.Error() != lastReported && ctx.Err() == nil { // warn once and continue, because the other services still need supervising
			lastReported = err.Error()
			s.Warn(err)
		}
	}
	s.Infof("%v", s.AllMovedError())
}

// restartExited restarts the local services and store helper processes that have exited, subject to each one's backoff.
// It doesn't restart a server that was stopped on purpose (halted). It also rotates the logs. It continues after
// errors, and returns them all.
func (s *Supervisor) restartExited(ctx context.Context, backoffs map[string]*restartBackoff) (err error) {
	mayRestart := func(key string) bool {
		if backoffs[key] == nil {
			backoffs[key] = &restartBackoff{}
		}
		return backoffs[key].allowRestart(s.Now())
	}

	for _, n := range s.LocalNodes() {
		for _, svc := range Services() {
			err = errors.Join(err, proc.RotateLog(s.LogFile(n.Name, svc)))
			if s.IsRunning(n.Name, svc) || s.isHaltedServer(n.Name, svc) || !mayRestart(ProcessKey(n.Name, svc)) {
				continue
			}
			err = errors.Join(err, s.restartService(ctx, n.Name, svc))
		}

		// While its server runs, a node also needs two helper processes: one checks the store in the background, and
		// the guard kills the server if the disk under the store is swapped.
		err = errors.Join(err, proc.RotateLog(s.LogFile(n.Name, storeCheck)))
		if s.IsRunning(n.Name, NATSServer) && !s.state.Watchers[watcherKey(n.Name)].IsAlive() &&
			mayRestart(ProcessKey(n.Name, storeCheck)) {
			s.Store(n.Name).restartWatch()
		}
		if s.Store(n.Name).needsGuard() && mayRestart(ProcessKey(n.Name, storeGuard)) {
			s.Store(n.Name).startGuard()
		}
	}
	return err
}

// restartService starts a service that has exited, and refreshes cluster.json. It returns an error if a server is kept
// from starting by its configuration, disk or clock.
func (s *Supervisor) restartService(ctx context.Context, node string, svc Service) error {
	if svc == NATSServer {
		if err := s.ServerConfs().checkServerConf(ctx, node); err != nil {
			return bus.E(bus.Invalid, "nats-server of %s has exited, and starts again once its configuration is corrected: %w", node, err)
		}
	}

	log := s.LogFile(node, svc)
	s.Infof("%s has exited, and is being restarted. The last line of %s: %s", ProcessKey(node, svc), log, proc.LastLines(log, 1))
	return errors.Join(s.start(node, svc), s.writeDescription(), s.startRefusals[node])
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

// CheckNotSupervised returns a bus.Conflict error if a supervisor is running.
func (c *Cluster) CheckNotSupervised() error {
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
		return false, c.CheckNotSupervised() // a supervisor in another container shows only by its lock
	}

	if err := supervisor.Signal(syscall.SIGTERM); err != nil {
		return false, err
	}

	ctx, cancel := context.WithTimeout(ctx, supervisorStopTimeout)
	defer cancel()
	return true, Poll(ctx, func() error {
		if supervisor.IsAlive() {
			return bus.E(bus.Unavailable, "the process that supervises the local cluster (pid %d) is still running", supervisor.PID)
		}
		return nil
	})
}

// renewCertificates replaces the local nodes' certificates if they expire soon, and makes nats-server reload them. The
// Membership service notices the new files automatically.
func (s *Supervisor) renewCertificates() error {
	edited := s.ServerConfs().serversWithEditedLocalConf()
	var blocked error
	for _, n := range s.LocalNodes() {
		if _, err := s.pki().Ensure(s.Issuer(), s.Inventory, n); err != nil {
			return err
		}

		files, err := s.pki().NodeFiles(s.Inventory.Path, n.Name)
		if err != nil {
			return err
		}

		// A reload would also load an edited local.conf, unchecked. In that case, only find out whether a renewal is due.
		isBlocked := slices.Contains(edited, n.Name)
		install := remote.Install
		if isBlocked {
			install = remote.PlanInstall
		}
		changes, err := install(files, s.Path(n.Name, "etc"))
		switch {
		case err != nil:
			return err
		case len(changes) == 0:
			continue
		case isBlocked:
			blocked = bus.E(bus.Conflict, "the certificates of %s expire soon, but were not renewed, because that would load your edit of %s",
				n.Name, s.ServerConfs().localConfFile(n.Name)).WithHint("undo the edit, or apply it by restarting the service or container that runs the cluster")
			continue
		}

		s.Infof("renewed the certificates of %s", n.Name)
		if err := s.ReloadServer(n.Name); err != nil {
			return err
		}
	}
	return blocked
}
