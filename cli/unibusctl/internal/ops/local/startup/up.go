package startup

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"unibus.internal/cli/unibusctl/internal/ops/lint"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/ops/local/apply"
	"unibus.internal/cli/unibusctl/internal/ops/local/proc"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
	"unibus.internal/internal/natsd/stream"
)

// Options says how to start a cluster.
type Options struct {
	local.Addresses
	NoAdmin bool // leave a new cluster without users, so that a backup can be restored into it
}

// Started describes a healthy cluster.
type Started struct {
	local.Description
	Dir             string
	IsNew           bool   // this start registered its first admin
	IsUnchanged     bool   // nothing had to be started
	Profile         string // name of the admin's profile, or its directory if it could not be given a name
	IsEmpty         bool   // it has no users, because of Options.NoAdmin
	IsOldLevel      bool   // its data has an earlier release's storage format level
	DeclaresBackups bool   // its inventory schedules backups, although a local cluster makes none
	HostErr         error  // why this host can't reach the cluster under its public name
}

// starter is one run of `local up`.
type starter struct {
	*local.Cluster
	local.Addresses
	NoAdmin bool

	startedKeys      []string  // the processes that it has launched
	natsConfChanges  []string  // the entries for an edit of nats.conf that it has queued for the audit log
	earlierPayload   int       // max_payload before it installed files on all nodes; 0 if it didn't
	firstStream      time.Time // creation time of the users' stream, if it created that for a brand-new cluster
	awaitsConversion bool      // the cluster starts on data that must be converted

	rejections []error // why the healthy cluster lacks an edited nats.conf or a new account
}

func newStarter(c *local.Cluster, o Options) *starter {
	return &starter{Cluster: c, Addresses: o.Addresses, NoAdmin: o.NoAdmin}
}

// Up creates the cluster if necessary, starts the services that aren't running, waits until all are healthy, and then
// applies the changes to the binaries and the configuration. If it is interrupted, it stops what it has started.
func Up(ctx context.Context, c *local.Cluster, o Options) (started Started, err error) {
	if err := c.PrepareDir(); err != nil {
		return started, err
	}

	s := newStarter(c, o)
	err = c.WithLock(ctx, func() error {
		if s.awaitsConversion, err = c.Conversion().CheckLevelBeforeStart(ctx); err != nil {
			return err
		}
		if err := c.CheckNotSupervised(); err != nil {
			return err
		}
		return s.launch(ctx)
	})
	if err == nil {
		started, err = s.finish(ctx)
	}

	switch {
	case ctx.Err() != nil && len(s.startedKeys) > 0:
		return started, errors.Join(ctx.Err(), c.Stop(ctx, s.startedKeys))
	case err != nil:
		return started, err
	case s.awaitsConversion:
		return started, c.Conversion().WaitingError()
	}
	return started, cmp.Or(s.problems()...)
}

// problems returns what is wrong although the cluster serves: an edit of nats.conf was rolled back, a new account was
// rejected, or a server wasn't allowed to start.
func (s *starter) problems() []error { return slices.Concat(s.rejections, s.ListStartRefusals()) }

// Supervise starts the cluster as Up does, and then stays in the foreground. It calls ready once the cluster is
// healthy. From then on, it restarts services that exit, rotates their logs and renews the certificates. When ctx is
// canceled or the last node has moved to another host, it stops the cluster and returns nil.
func Supervise(ctx context.Context, c *local.Cluster, o Options, ready func(Started) error) (err error) {
	if err := c.PrepareDir(); err != nil {
		return err
	}

	s := newStarter(c, o)
	var supervisor *local.Supervisor
	err = c.WithLock(ctx, func() error {
		if s.awaitsConversion, err = c.Conversion().CheckLevelBeforeStart(ctx); err != nil {
			return err
		}
		if supervisor, err = c.BecomeSupervisor(); err != nil || s.haveAllMoved() {
			return err
		}
		return s.launch(ctx)
	})
	if supervisor == nil { // nothing was started
		return err
	}

	if err == nil {
		err = s.finishAndSupervise(ctx, supervisor, ready)
	}
	if ctx.Err() != nil { // a requested stop isn't a failure, even during the start
		err = nil
	}
	return errors.Join(err, supervisor.Close(ctx))
}

// finishAndSupervise completes the start, and then keeps the cluster running until it is time to stop.
func (s *starter) finishAndSupervise(ctx context.Context, supervisor *local.Supervisor, ready func(Started) error) error {
	if !s.haveAllMoved() {
		started, err := s.finish(ctx)
		if err != nil {
			return err
		}
		if s.awaitsConversion { // keep running, because the conversion needs the servers
			s.Warn(s.Conversion().WaitingError())
		} else if err := ready(started); err != nil {
			return err
		}
	}

	proc.NotifyReady()
	for _, problem := range s.problems() {
		s.Warn(problem)
	}
	supervisor.KeepRunning(ctx)
	return nil
}

func (s *starter) haveAllMoved() bool { return s.Inventory != nil && len(s.LocalNodes()) == 0 }

// Render writes the cluster's keys, certificates and configuration, without starting anything.
func Render(ctx context.Context, c *local.Cluster, o Options) error {
	if err := c.PrepareDir(); err != nil {
		return err
	}
	return c.WithLock(ctx, func() error {
		if err := newStarter(c, o).checkAndSaveOptions(ctx); err != nil {
			return err
		}
		pending, _ := apply.PendingChanges(c) // Configure reports an unreadable file
		if err := c.Configure(ctx); err != nil {
			return err
		}
		return apply.AuditLater(c, pending)
	})
}

// finish is the second half of a start, after launch. It waits until the cluster is healthy, sets up the admin, and
// applies the remaining changes. For data that must be converted first, it only prepares the conversion.
//
// The caller must not hold the cluster's lock. A node that finds corruption needs the lock to restart its server, and
// can't become healthy until then.
func (s *starter) finish(ctx context.Context) (started Started, err error) {
	needsConversion, err := s.Conversion().CheckLevelAfterStart(ctx)
	s.awaitsConversion = s.awaitsConversion || needsConversion
	if err != nil || s.awaitsConversion {
		return started, err
	}
	if err := s.waitHealthyOrFallBack(ctx); err != nil {
		return started, err
	}

	err = s.WithLock(ctx, func() error {
		started, err = s.setUpAdmin(ctx)
		return err
	})
	if err != nil {
		return started, err
	}

	hasChanged, err := s.applyChanges(ctx)
	if err != nil {
		return started, err
	}
	s.warnOfSitePayload(ctx)

	started.Description = s.Describe()
	started.HostErr = s.CheckPublicName(ctx)
	started.IsUnchanged = len(s.startedKeys) == 0 && !started.IsNew && !hasChanged
	return started, s.WithLock(ctx, func() error { return apply.FlushAudit(ctx, s.Cluster) })
}

// applyChanges gives the healthy cluster whatever launch has left out, including the new accounts that pass their check.
// It reports whether a node had to change. A rejected account or nats.conf isn't an error, but goes into s.rejections.
func (s *starter) applyChanges(ctx context.Context) (hasChanged bool, err error) {
	if len(s.rejections) > 0 { // don't try a failed nats.conf again
		return false, nil
	}
	if s.HasWithheldAccounts() {
		if err := s.WithLock(ctx, func() error { return s.AcceptWithheldAccounts(ctx) }); err != nil {
			s.Infof("The cluster is running, but without the new accounts in %s.", s.InventoryFile())
			s.rejections = append(s.rejections, err)
		}
	}

	hasChanged, err = apply.Files(ctx, s.Cluster)
	if _, isRolledBack := errors.AsType[*rollout.RolledBack](err); isRolledBack {
		s.rejections = slices.Insert(s.rejections, 0, err)
		return hasChanged, nil
	}
	if err != nil && !hasChanged && len(s.ListStartRefusals()) > 0 { // the refusal is the error, because it has to be fixed first
		s.Warn(err)
		return false, nil
	}
	return hasChanged, err
}

// setUpAdmin registers the first admin if the cluster has no users, saves the admin's unibusctl profile, and returns
// what the user needs to know about both.
func (s *starter) setUpAdmin(ctx context.Context) (started Started, err error) {
	// While we waited without the lock, `local grow` may have moved all nodes to other hosts.
	if s.haveAllMoved() {
		return started, s.AllMovedError()
	}

	wasEmpty, storageLevel, err := s.bootstrap(ctx)
	if err != nil {
		return started, err
	}
	if !s.firstStream.IsZero() {
		if err := s.waitForFileStore(ctx); err != nil { // the rest of the cluster works without it
			s.Detailf("the store for files is not ready yet: %v", err)
		}
	}
	if err := s.SaveProfile(); err != nil {
		return started, err
	}

	started = Started{
		Dir: s.Dir, IsOldLevel: storageLevel < stream.NewestLevel, DeclaresBackups: s.Inventory.Backup.IsDeclared(),
		IsNew: wasEmpty && !s.NoAdmin, IsEmpty: wasEmpty && s.NoAdmin,
	}

	// The profile is stored in the cluster's directory. Give it a short name, such as "local", with a symbolic link in
	// unibusctl's profiles directory. If that fails, the user can refer to it by its path.
	if started.Profile, err = s.LinkProfile(); err != nil {
		s.Detailf("the profile has no name: %v", err)
		started.Profile = s.Dir
	}
	return started, nil
}

// warnOfSitePayload names the remote sites that the operator must update, if the whole cluster has started with another
// max_payload. If a node was serving, the rollout has warned instead.
func (s *starter) warnOfSitePayload(ctx context.Context) {
	if s.earlierPayload == 0 || !s.Inventory.HasLeafListener() || s.maxPayload() == s.earlierPayload {
		return
	}

	live, err := s.Live(ctx, s.OperatorEndpoints())
	if err != nil {
		s.WarnAlways("set max_payload: %d in the link.conf of each linked site. The sites could not be listed: %v", s.maxPayload(), err)
		return
	}
	defer live.Close()

	if names := rollout.SiteNames(live.View.State()); len(names) > 0 {
		s.WarnOnce(rollout.SitePayloadWarning(names, s.maxPayload()))
	}
}

// maxPayload returns the max_payload of the installed configuration, or 0 if there is none.
func (s *starter) maxPayload() int { return lint.MaxPayload(s.Path(s.LocalNodes()[0].Name, "etc")) }
