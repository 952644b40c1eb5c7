package local

import (
	"cmp"
	"context"
	"errors"
	"net"
	"os"
	"slices"
	"strconv"
	"syscall"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/internal/natsd/natsversion"
	"unibus.internal/internal/natsd/stream"
)

// UpOptions says how to start a cluster.
type UpOptions struct {
	Addresses
	NoAdmin bool // leave a new cluster without users, so that a backup can be restored into it
}

// Started describes a healthy cluster.
type Started struct {
	Description
	Dir             string
	IsNew           bool   // this start registered its first admin
	IsUnchanged     bool   // nothing had to be started
	Profile         string // name of the admin's profile, or its directory if it could not be given a name
	IsEmpty         bool   // it has no users, because of UpOptions.NoAdmin
	IsOldLevel      bool   // its data has an earlier release's storage format level
	DeclaresBackups bool   // its inventory schedules backups, although a local cluster makes none
	HostErr         error  // why this host can't reach the cluster under its public name
}

// Up creates the cluster if necessary, starts the services that aren't running, restarts those whose binary or
// configuration has changed, and waits until all are healthy. If it is interrupted, it stops what it has started.
func (c *Cluster) Up(ctx context.Context, o UpOptions) (started Started, err error) {
	if err := c.prepareDir(); err != nil {
		return started, err
	}

	var startedKeys []string
	err = c.withLock(ctx, func() error {
		if err := c.checkLevelBeforeUp(ctx); err != nil {
			return err
		}
		if err := c.checkNotSupervised(); err != nil {
			return err
		}
		startedKeys, err = c.startAll(ctx, o)
		return err
	})

	started, err = c.finishOrAbortUp(ctx, o, startedKeys, err)
	if err == nil && c.awaitsConversion {
		return started, c.waitingError()
	}

	// Even a healthy cluster is an error if an edit of nats.conf was rolled back, a new account was rejected, or a server
	// wasn't allowed to start.
	return started, cmp.Or(err, c.natsConfEdit.failure, c.accountRefusal, cmp.Or(c.listStartRefusals()...))
}

// prepareDir creates the cluster's directory, after checking that its path is usable, that the binaries are installed,
// and that it holds nobody else's files.
func (c *Cluster) prepareDir() error {
	if _, err := nodeconf.ConfigPath(c.Dir); err != nil {
		return bus.E(bus.Invalid, "%w", err).WithHint("use --dir to choose a directory without spaces or special shell " +
			"characters in its path")
	}
	if err := c.findPrograms(); err != nil {
		return err
	}

	if err := c.LoadInventory(); err != nil {
		return err
	}
	if c.Inventory == nil {
		if err := c.checkDirUnused(); err != nil {
			return err
		}
	}

	if err := os.MkdirAll(c.Dir, 0o700); err != nil {
		return bus.E(bus.Invalid, "cannot create the cluster's directory: %w", err).WithHint("choose a different directory with --dir")
	}
	return nil
}

// startAll generates and validates the configuration, stops the services whose binary or configuration has changed, and
// starts all that aren't running. It returns the keys of the processes that it started. The caller must hold the
// cluster's lock.
func (c *Cluster) startAll(ctx context.Context, o UpOptions) (keys []string, err error) {
	if c.Inventory != nil && len(c.LocalNodes()) == 0 {
		return nil, c.allMovedError()
	}
	if err := c.checkPortsFree(plannedNodes(c.Inventory, o.Host, o.Ports)); err != nil {
		return nil, err
	}
	if err := c.checkEmptyStart(); err != nil {
		return nil, err
	}
	isBrandNew := c.isBrandNew(o) // ask before the keys are generated
	if err := c.saveOptionsAndConfigure(ctx, o); err != nil {
		return nil, err
	}

	// On any later failure, remove an untried edit of nats.conf from the generated files.
	defer func() {
		if err != nil {
			err = cmp.Or(c.withdrawConfEdit(ctx), err)
		}
	}()

	// Validate everything before stopping any service.
	repaired, err := c.reviewServerConfs(ctx)
	if err != nil {
		return nil, err
	}
	if err := c.warnAboutSettings(); err != nil {
		return nil, err
	}
	for _, warning := range natsversion.Warnings(natsversion.OfBinary(ctx, c.programs[NATSServer])) {
		c.WarnAlways("%s", warning)
	}
	if err := c.checkSettingsOfStopped(); err != nil {
		return nil, err
	}

	// Running servers keep their last working settings for now. An edit is tried on them later, one at a time.
	if err := c.holdBackConfEditOnRunning(ctx, repaired); err != nil {
		return nil, err
	}
	c.postponeLocalConfEdits(ctx)
	if err := c.stopOutdated(ctx); err != nil {
		return nil, err
	}
	keys, err = c.startMissing(ctx, isBrandNew)
	return keys, errors.Join(err, c.writeDescription())
}

// finishOrAbortUp is the second half of `local up`. The first half has launched the processes in startedKeys, or failed
// partway with startErr.
//
// Normally, this runs finishUp. After startErr, it skips that and returns the error. Either way, if the user has
// interrupted the command, it stops the processes that were launched.
//
// The caller must not hold the cluster's lock. A node that finds corruption needs the lock to restart its server, and
// can't become healthy until then.
func (c *Cluster) finishOrAbortUp(ctx context.Context, o UpOptions, startedKeys []string, startErr error) (started Started, err error) {
	err = startErr
	if err == nil {
		started, err = c.finishUp(ctx, o)
	}

	// Clean up after an interrupt. That must work even if the inventory is invalid.
	if ctx.Err() != nil && len(startedKeys) > 0 {
		stopErr := c.withLockSkippingInventory(context.WithoutCancel(ctx), func() error {
			return errors.Join(c.stop(ctx, startedKeys), c.writeDescription())
		})
		return started, errors.Join(ctx.Err(), stopErr)
	}

	started.IsUnchanged = len(startedKeys) == 0 && !started.IsNew && !c.natsConfEdit.hasRestarted
	return started, err
}

// finishUp waits until the cluster is healthy, applies any edit of nats.conf, and sets up the admin. For data that must
// be converted first, it only prepares the conversion.
func (c *Cluster) finishUp(ctx context.Context, o UpOptions) (started Started, err error) {
	if err := c.checkLevelAfterStart(ctx); err != nil || c.awaitsConversion {
		return started, err
	}
	if err := c.waitHealthyAndRollOutConf(ctx); err != nil {
		return started, err
	}
	if err := c.addWithheldAccounts(ctx, o); err != nil {
		return started, err
	}

	err = c.withLock(ctx, func() error {
		if started, err = c.finishStart(ctx, o); err != nil {
			return err
		}
		if err := c.protectOnceFormed(ctx); err != nil {
			return err
		}
		return c.flushPendingAudit(ctx)
	})
	return started, err
}

// Render writes the cluster's keys, certificates and configuration, without starting anything.
func (c *Cluster) Render(ctx context.Context, o UpOptions) error {
	if err := c.prepareDir(); err != nil {
		return err
	}
	return c.withLock(ctx, func() error { return c.saveOptionsAndConfigure(ctx, o) })
}

// saveOptionsAndConfigure prepares the files for `local up`. It stores the options in the inventory and the options
// file, and regenerates the nodes' configuration. It queues the resulting changes, to be written to the audit log once
// the cluster runs.
func (c *Cluster) saveOptionsAndConfigure(ctx context.Context, o UpOptions) error {
	// An existing cluster's inventory may have been edited by hand, so validate it first.
	if c.Inventory != nil {
		// A running cluster can check its new accounts now, which saves a second restart.
		if len(c.withheldAccounts) > 0 && len(c.runningServers()) > len(c.Inventory.Nodes)/2 {
			_ = c.acceptWithheldAccounts(ctx) // addWithheldAccounts tries again, and reports the error
		}

		// Reject edits that remove an account with streams, or add leaf nodes on a port that is taken.
		if err := c.checkAccountsKept(ctx, c.Inventory.AccountNames()); err != nil {
			return err
		}
		if err := c.checkNewLeafListener(c.Inventory); err != nil {
			return err
		}
		c.warnOfEditedShares()
		c.maxPayloadAtStart = c.maxPayload(ctx)

		// Make sure that each node has a copy of its loaded configuration to compare with, and of its last working
		// nats.conf, to go back to if an edit fails.
		c.ensureLoadedConfs()
		if err := c.ensureLastGoodNATSConfs(); err != nil {
			return err
		}
	}

	if err := c.SaveOptions(o.Addresses); err != nil {
		return err
	}

	// Find what differs from the generated configuration, before that is overwritten. An unreadable file is reported by
	// configure below.
	pending, _ := c.changesNotYetGenerated(c.Inventory)

	// An edit of nats.conf is tried later, when the servers run. Remember its audit entries, so that they can be
	// dropped if it is rolled back.
	c.natsConfEdit = confEdit{}
	for _, change := range pending {
		if isConfChange(change) {
			c.natsConfEdit.auditEntries = append(c.natsConfEdit.auditEntries, change.Text)
		}
	}

	if err := c.Configure(ctx); err != nil {
		return err
	}
	return c.auditLater(pending)
}

// checkPortsFree returns an error if another process holds a port that the planned local nodes need. It runs before
// anything is changed, so that a conflict can't leave half a cluster.
func (c *Cluster) checkPortsFree(planned []inventory.Node) error {
	// The ports of this cluster's running services aren't conflicts.
	var ownPorts []int
	for i, ports := range c.state.Ports[:min(len(c.state.Ports), len(planned))] { // c.state.Ports has the ports with which each node was started
		for _, s := range services() {
			if c.isRunning(planned[i].Name, s) {
				ownPorts = append(ownPorts, s.ports(ports)...)
			}
		}
	}

	for _, n := range planned {
		for _, s := range services() {
			for _, port := range s.ports(n.Ports) {
				if !IsLocal(n) || slices.Contains(ownPorts, port) {
					continue
				}
				listener, err := net.Listen("tcp", ":"+strconv.Itoa(port))
				if errors.Is(err, syscall.EADDRINUSE) {
					return bus.E(bus.Conflict, "port %d (%s of %s) is taken by another program", port, s, n.Name).
						WithHint("stop that program, or give this cluster different ports with --port-offset %d or UNIBUS_PORT_OFFSET",
							nextPortOffset(n.Ports))
				}
				if err != nil {
					return err
				}
				_ = listener.Close() // the listener only tested the port
			}
		}
	}
	return nil
}

// stopOutdated stops the services whose binary or configuration has changed since they started, except servers with
// an edited local.conf. It first checks the settings of the auth and membership services.
func (c *Cluster) stopOutdated(ctx context.Context) error {
	digests, err := c.digests()
	if err != nil {
		return err
	}

	var outdated []string
	for key, p := range c.state.Processes {
		if p.IsAlive() && p.Digest != digests[key] {
			outdated = append(outdated, key)
		}
	}
	for _, node := range c.natsConfEdit.localConfNodes {
		outdated = slices.DeleteFunc(outdated, func(key string) bool { return key == processKey(node, NATSServer) })
	}
	if len(outdated) == 0 {
		return nil
	}

	if err := c.checkSettings(outdated); err != nil {
		return err
	}

	var stoppingServers []string
	for _, n := range c.LocalNodes() {
		if slices.Contains(outdated, processKey(n.Name, NATSServer)) {
			stoppingServers = append(stoppingServers, n.Name)
		}
	}
	c.warnOfEmptiedStreams(ctx, stoppingServers...)

	c.Infof("Restarting %d of the processes, because their binary or configuration has changed.", len(outdated))
	return c.stop(ctx, outdated)
}

// startMissing starts every local service that isn't running, and returns the keys of those that it tried to start.
// For a brand-new cluster, it creates the streams as soon as the servers run: see first_stream.go.
func (c *Cluster) startMissing(ctx context.Context, isBrandNew bool) (keys []string, err error) {
	// Record the ports with which the processes are started, so that a later run knows that they are this cluster's.
	c.state.Ports = nil
	for _, n := range c.Inventory.Nodes {
		c.state.Ports = append(c.state.Ports, n.Ports)
	}

	var extraEnv map[Service][]assignment
	for _, s := range services() {
		for _, n := range c.LocalNodes() {
			if ctx.Err() != nil {
				return keys, ctx.Err()
			}
			if c.isRunning(n.Name, s) {
				continue
			}

			if len(keys) == 0 {
				c.Infof("Starting the cluster in %s ...", c.ShortDir())
			}
			keys = append(keys, processKey(n.Name, s))
			if err := c.start(n.Name, s, extraEnv[s]...); err != nil {
				return keys, err
			}
		}

		if isBrandNew && s == NATSServer {
			extraEnv = map[Service][]assignment{Membership: c.prepareFirstStream(ctx)}
		}
	}
	return keys, c.saveState()
}

// finishStart is the last step of `local up`, once the cluster is healthy. It registers the first admin if the cluster
// has no users, saves the admin's unibusctl profile, and returns a summary to show to the user.
func (c *Cluster) finishStart(ctx context.Context, o UpOptions) (started Started, err error) {
	// While we waited without the lock, `local grow` may have moved all nodes to other hosts.
	if len(c.LocalNodes()) == 0 {
		return started, c.allMovedError()
	}

	wasEmpty, storageLevel, err := c.bootstrap(ctx, o.NoAdmin)
	if err != nil {
		return started, err
	}
	if !c.firstStream.IsZero() {
		if err := c.waitForFileStore(ctx); err != nil { // the rest of the cluster works without it
			c.detailf("the store for files is not ready yet: %v", err)
		}
	}
	if err := c.SaveProfile(); err != nil {
		return started, err
	}

	// IsOldLevel means that the data is still in an earlier release's storage format.
	started = Started{Description: c.describe(), Dir: c.Dir, IsOldLevel: storageLevel < stream.NewestLevel}
	started.DeclaresBackups = c.Inventory.Backup.IsDeclared()
	started.IsNew = wasEmpty && !o.NoAdmin
	started.IsEmpty = wasEmpty && o.NoAdmin

	// The profile is stored in the cluster's directory. Give it a short name, such as "local", with a symbolic link in
	// unibusctl's profiles directory. If that fails, the user can refer to it by its path.
	if started.Profile, err = c.linkProfile(); err != nil {
		c.detailf("the profile has no name: %v", err)
		started.Profile = c.Dir
	}

	// Check that clients can reach the cluster under its public name.
	if n := c.LocalNodes()[0]; n.Public != loopback {
		started.HostErr = c.getHealth(ctx, n.APIURL()+"/healthz")
	}

	c.warnOfSitePayload(ctx)
	return started, nil
}
