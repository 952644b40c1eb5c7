package setupcmd

import (
	"context"
	"fmt"
	"os"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/gitguard"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/gate"
	"unibus.internal/cli/unibusctl/internal/ops/install"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/tick"
)

// initStep is one step of `cluster init` or `recovery restore`.
type initStep struct {
	plan     string                      // how the plan describes the step
	progress string                      // printed when the step starts
	run      func(context.Context) error // safe to repeat, wherever it was interrupted
}

// runInOrder runs steps and prints their progress, until one fails or ctx is canceled.
func runInOrder(ctx context.Context, r dialog.Reporter, steps []initStep) error {
	for i, step := range steps {
		if err := ctx.Err(); err != nil {
			return err
		}
		r.Infof("[%d/%d] %s", i+1, len(steps), step.progress)
		if err := step.run(ctx); err != nil {
			return err
		}
	}
	return nil
}

// steps returns the installation steps to run, leaving out those that an earlier run is known to have finished.
func (c *clusterInit) steps() (steps []initStep, err error) {
	profile, err := clusterProfile(c.app, c.files, c.cluster.Inventory)
	if err != nil {
		return nil, err
	}

	// add appends a step. progress is printed when it starts. The format plan and its args describe it in the plan.
	add := func(run func(context.Context) error, progress, plan string, args ...any) {
		steps = append(steps, initStep{fmt.Sprintf(plan, args...), progress, run})
	}

	if !c.cluster.HasStarted() {
		plan := "write %s, and the keys in %s and %s"
		if c.newInventory == nil || install.HasFiles(c.files.Secrets) || install.HasFiles(c.files.PKI) {
			plan = "add what is missing to %s, %s and %s"
		}
		add(c.writeFiles, "Making keys and certificates", plan, c.files.Inventory, c.files.Secrets, c.files.PKI)
	}
	if c.needsRecoveryFile() {
		add(c.writeRecoveryFile, "Writing the recovery file", "encrypt the keys into %s", c.recovery.path(c.files))
	}
	if !c.cluster.HasStarted() {
		add(c.cluster.Install, "Installing", "install programs and configuration")
	}

	add(c.cluster.Start, "Starting the nodes", "start the nodes, now and at every boot")
	add(c.becomeAdmin, "Making you the first admin", "register you as %s, and select your profile %s", c.handle, profile.Name)
	add(c.verify, "Testing the cluster", "test the cluster")
	if c.needsBackupSettings() || c.cluster.Inventory.Backup.IsDeclared() {
		add(c.makeFirstBackup, "Making the first backup", "make the first backup, and verify it")
	}
	return steps, nil
}

// runSteps runs the installation steps in order, and prints their progress. A marker file exists until the last one has
// finished, so that an interrupted installation can be resumed.
func (c *clusterInit) runSteps(ctx context.Context, steps []initStep) error {
	// Ask for the passphrase before anything is changed.
	if c.needsRecoveryFile() {
		if err := c.recovery.prepare(c.app); err != nil {
			return err
		}
	}

	if err := c.protectDirectory(); err != nil {
		return err
	}
	const note = "unibusctl cluster init has not finished here. Repeat it.\n"
	if err := localfile.Replace(c.unfinishedFile(), []byte(note), 0o644); err != nil {
		return err
	}

	if err := runInOrder(ctx, c.app, steps); err != nil {
		c.app.Infof("The installation is not finished. Run the same command again to continue.")
		return err
	}
	return os.Remove(c.unfinishedFile())
}

// writeFiles writes whatever the cluster directory lacks: the inventory, keys, certificates and backup settings.
func (c *clusterInit) writeFiles(context.Context) error {
	if c.newInventory != nil { // nil if the inventory already exists
		if err := localfile.Create(c.files.Inventory, c.newInventory, 0o644); err != nil {
			return err
		}
	}
	if err := c.cluster.MakeKeys(); err != nil {
		return err
	}
	return c.setUpBackups()
}

// protectDirectory creates the cluster directory, with a .gitignore that covers its secrets.
func (c *clusterInit) protectDirectory() error {
	return gitguard.Protect(c.files.Inventory, gitguard.Secrets{
		Made:  []string{c.files.Secrets, c.files.PKI, c.recovery.path(c.files)},
		Given: append([]string{c.recovery.passphraseFile}, c.backups.Secrets.Value()...),
	})
}

// needsRecoveryFile reports whether the recovery file has yet to be written. Once a node has started, it was written,
// even if the operator has since moved it away.
func (c *clusterInit) needsRecoveryFile() bool {
	return !c.cluster.HasStarted() && !localfile.Exists(c.recovery.path(c.files))
}

func (c *clusterInit) writeRecoveryFile(context.Context) error {
	return c.recovery.write(c.app, c.files)
}

// firstAdminTimeout allows for several attempts, because a new cluster still moves the leaders of its streams.
const firstAdminTimeout = 2 * time.Minute

// becomeAdmin sets up the operator's profile and key, and registers that key as the cluster's first admin. It retries
// while the new cluster is unavailable.
func (c *clusterInit) becomeAdmin(ctx context.Context) error {
	a := c.app
	if err := useClusterProfile(a, c.files, c.cluster.Inventory); err != nil {
		return err
	}
	key, err := cmdutil.ReadKey(a.Settings.Identity)
	if err != nil {
		return err
	}

	ctx, cancel := a.WithTimeout(ctx, firstAdminTimeout)
	defer cancel()
	for {
		err := c.registerAdmin(ctx, key)
		if bus.CodeOf(err) != bus.Unavailable || tick.Pause(ctx, time.Second) != nil {
			return err
		}
	}
}

// registerAdmin makes key the cluster's first admin, using the ops seed. It does nothing if an earlier run has
// registered the key.
func (c *clusterInit) registerAdmin(ctx context.Context, key bus.UserKey) error {
	a := c.app
	direct, err := a.OpenLive(ctx, cmdutil.LiveOptions{Dial: a.Endpoints().DialOps, SyncTimeout: dialog.ReadTimeout})
	if err != nil {
		return err
	}
	defer direct.Close()

	if _, _, isRegistered := direct.View.State().User(key); isRegistered {
		return nil
	}
	if _, err = direct.Bootstrap(ctx, key, c.handle); bus.CodeOf(err) == bus.Conflict { // Conflict means that the cluster already has other users
		return bus.E(bus.Conflict, "%w", err).WithHint("to add yourself: unibusctl --direct user add HANDLE %s --role admin", key.NKey())
	}
	return err
}

func (c *clusterInit) verify(ctx context.Context) error { return verifyCluster(ctx, c.app, c.files) }

// verifyCluster tests a newly installed or restored cluster. It waits until the cluster passes the readiness check of a
// rollout, and then checks that the API accepts the current user as an admin.
func verifyCluster(ctx context.Context, a *cmdutil.App, files cmdutil.ClusterFiles) error {
	reach, err := cmdutil.EndpointsWithSysSeed(a, "" /* default sys seed */)
	if err != nil {
		return err
	}
	_, err = gate.WaitHealthy(ctx, install.Silent(&a.Console), gate.Options{
		IgnoresIncomplete: true, // skip the check for a node with the only complete copy of a stream: no node is stopped
		Inventory:         files.Inventory, Access: remote.Access{SSHConfig: files.SSHConfig},
		Endpoints: reach, GateTimeout: a.Timeout, Live: a.OpenLiveAt,
	})
	if err != nil {
		return err
	}

	me, err := cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) (bus.UserDetail, error) { return b.Me(ctx) })
	if err == nil && me.Role != bus.Admin {
		return bus.E(bus.Forbidden, "user %s is not an admin", me.Handle).WithHint("unibusctl --direct user set %s --role admin", me.Handle)
	}
	return err
}
