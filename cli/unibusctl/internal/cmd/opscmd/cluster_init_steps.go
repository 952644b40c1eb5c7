package opscmd

import (
	"context"
	"fmt"
	"os"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/gitguard"
	"unibus.internal/cli/unibusctl/internal/ops/install"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
	"unibus.internal/cli/unibusctl/internal/term"
)

// initStep is one step of cluster init. run may be repeated, wherever it was interrupted.
type initStep struct {
	plan     string
	progress string
	run      func(context.Context) error
}

// steps returns the steps that may be left.
func (c *clusterInit) steps() (steps []initStep, err error) {
	profile, err := clusterProfile(c.app, c.files, c.cluster.Inventory)
	if err != nil {
		return nil, err
	}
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
	if c.addsBackups() || c.cluster.Inventory.Backup.IsDeclared() {
		add(c.makeFirstBackup, "Making the first backup", "make the first backup, and verify it")
	}
	return steps, nil
}

func (c *clusterInit) runSteps(ctx context.Context, steps []initStep) error {
	if c.needsRecoveryFile() {
		if err := c.recovery.prepare(c.app); err != nil {
			return err
		}
	}
	if err := c.protectDirectory(); err != nil {
		return err
	}
	const note = "unibusctl cluster init has not finished here. Repeat it.\n"
	if err := term.WriteFile(c.unfinishedFile(), []byte(note), 0o644, true); err != nil {
		return err
	}
	for i, step := range steps {
		err := ctx.Err()
		if err == nil {
			c.app.Infof("[%d/%d] %s", i+1, len(steps), step.progress)
			err = step.run(ctx)
		}
		if err != nil {
			c.app.Infof("The installation is not finished. Run the same command again to continue.")
			return err
		}
	}
	return os.Remove(c.unfinishedFile())
}

func (c *clusterInit) writeFiles(context.Context) error {
	if c.newInventory != nil {
		if err := term.WriteFile(c.files.Inventory, c.newInventory, 0o644, false); err != nil {
			return err
		}
	}
	if err := c.cluster.MakeKeys(); err != nil {
		return err
	}
	return c.declareBackups()
}

// protectDirectory makes the cluster directory, with its .gitignore.
func (c *clusterInit) protectDirectory() error {
	return gitguard.Protect(c.files.Inventory, gitguard.Secrets{
		Made:  []string{c.files.Secrets, c.files.PKI, c.recovery.path(c.files)},
		Given: append([]string{c.recovery.passphraseFile}, c.backups.secrets.Value()...),
	})
}

// needsRecoveryFile is false once a node has started: the file was written before, and the operator may have taken it away.
func (c *clusterInit) needsRecoveryFile() bool {
	return !c.cluster.HasStarted() && !term.Exists(c.recovery.path(c.files))
}

func (c *clusterInit) writeRecoveryFile(context.Context) error {
	return c.recovery.write(c.app, c.files)
}

// firstAdminTimeout allows for several attempts, because a new cluster still moves the leaders of its streams.
const firstAdminTimeout = 2 * time.Minute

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
		if bus.CodeOf(err) != bus.Unavailable || stream.Pause(ctx, time.Second) != nil {
			return err
		}
	}
}

func (c *clusterInit) registerAdmin(ctx context.Context, key bus.UserKey) error {
	a := c.app
	direct, err := a.OpenLive(ctx, cmdutil.LiveOptions{Dial: a.Endpoints().DialOps, SyncTimeout: term.ReadTimeout})
	if err != nil {
		return err
	}
	defer direct.Close()
	if _, _, isRegistered := direct.View.State().User(key); isRegistered {
		return nil
	}
	if _, err = direct.Bootstrap(ctx, key, c.handle); bus.CodeOf(err) == bus.Conflict {
		return bus.E(bus.Conflict, "%w", err).WithHint("to add yourself: unibusctl --direct user add HANDLE %s --role admin", key.NKey())
	}
	return err
}

func (c *clusterInit) verify(ctx context.Context) error { return verifyCluster(ctx, c.app, c.files) }

// verifyCluster waits until the cluster of the settings passes the gate of a rollout, and checks that its API takes the caller
// for an admin.
func verifyCluster(ctx context.Context, a *cmdutil.App, files clusterFiles) error {
	reach, err := cmdutil.EndpointsWithSysSeed(a, "")
	if err != nil {
		return err
	}
	_, err = rollout.WaitHealthy(ctx, install.Silent(&a.Console), rollout.Options{
		IgnoresIncomplete: true, // no node is stopped afterwards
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
