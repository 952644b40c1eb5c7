package local

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/inventoryedit"
	"unibus.internal/cli/unibusctl/internal/ops/local/proc"
)

// Change lets edit modify a draft of the inventory, asks for any confirmations that are needed, and applies the result.
// It returns once every running server has the change. It implements inventoryedit.Cluster.
func (c *Cluster) Change(ctx context.Context, edit func(*inventoryedit.Draft) error) error {
	return c.withLock(ctx, func() error {
		if err := c.checkAllNodesLocal(); err != nil {
			return err
		}
		if err := c.CheckConverted(ctx); err != nil {
			return err
		}

		c.Invoked().Heading = c.Inventory.Heading()

		// Release the cluster's lock while waiting for the operator to answer a question.
		c.Invoked().AroundQuestion = func(ask func() error) error { return c.askUnlocked(ctx, ask) }
		defer func() { c.Invoked().AroundQuestion = nil }()

		c.warnOfEditedShares()
		draft, err := inventoryedit.Edit(c.Console, c, c.Inventory.Path, edit)
		if err != nil {
			return err
		}
		c.acceptedAccounts = draft.KeepsAccessOf
		if err := c.confirmRemovals(ctx, draft); err != nil {
			return err
		}

		changes, err := c.reviewDraft(ctx, draft)
		if err != nil {
			return err
		}

		apply := func() error {
			if err := c.applyDraft(ctx, draft); err != nil {
				return err
			}
			return c.closeOutdatedLeafLinks(ctx, changes) // a reload doesn't update existing leaf node connections
		}
		if err := c.applyAndAudit(ctx, changes, apply); err != nil {
			return err
		}

		// Warn of added shares that let another account delete messages, and of too little space.
		c.warnOfDeletions(ctx, draft.AddedShares())
		c.warnOfSpace(draft.Before)
		return nil
	})
}

// checkAllNodesLocal returns an error unless the cluster exists, and none of its nodes has moved to another host.
func (c *Cluster) checkAllNodesLocal() error {
	if c.Inventory == nil {
		return c.noClusterError()
	}
	if len(c.LocalNodes()) < len(c.Inventory.Nodes) {
		return bus.E(bus.Conflict, "nodes of the local cluster in %s have moved to separate hosts, "+
			"which this command cannot configure", c.Dir).
			WithHint("make the change in the inventory of the three-host cluster instead. See unibusctl help declare-accounts")
	}
	return nil
}

// Loaded returns the accounts and shares that the running servers have loaded. It implements inventoryedit.Cluster.
func (c *Cluster) Loaded(ctx context.Context) (loaded inventory.AccountRows, err error) {
	servers, err := c.readServerMetadata(ctx)
	for _, metadata := range servers {
		loaded.AddLoaded(metadata)
	}
	return loaded, err
}

// Command returns the unibusctl command line that runs the given subcommand on this cluster. It implements
// inventoryedit.Cluster.
func (c *Cluster) Command(words string) bus.ShellLiteral {
	if c.IsInUse {
		return bus.ShellLiteral(dialog.Program + " " + words)
	}
	return bus.ShellLiteral(dialog.Program + " " + words + bus.Command(" --inventory %s", c.InventoryFile()))
}

// confirmRemovals asks for confirmation of each share and account that the edited inventory d removes. It returns an
// error if the operator declines, or if a removed account may still have streams.
func (c *Cluster) confirmRemovals(ctx context.Context, d *inventoryedit.Draft) error {
	for _, s := range inventory.SharesNotIn(d.Shares, d.Before.Shares) {
		if err := c.Confirm(fmt.Sprintf("end the share %q?", s)); err != nil {
			return err
		}
	}

	// Go through the accounts that d no longer has.
	for _, name := range slices.DeleteFunc(d.Before.AccountNames(), d.Has) {
		for _, n := range c.LocalNodes() {
			if !c.isRunning(n.Name, NATSServer) { // only a running server knows its memory streams
				return bus.E(bus.Unavailable, "account %s cannot be removed while %s is stopped, because the account may have streams on that node",
					name, n.Name).
					WithHint("%s", c.WithDir("unibusctl local up"))
			}
		}
		if err := c.checkAccountsKept(ctx, d.Names()); err != nil {
			return err
		}

		if err := c.Confirm(fmt.Sprintf("remove account %s, and close its connections?", name)); err != nil {
			return err
		}
	}
	return nil
}

// applyDraft saves an edited inventory, and makes the running servers load it.
//
// A share is an export from one account to another. If the servers loaded a new share together with its new account, it
// would lose messages. So such an edit is applied in two steps: first the accounts, and then the shares.
func (c *Cluster) applyDraft(ctx context.Context, draft *inventoryedit.Draft) error {
	// One step is enough if no share is added, or if the number of accounts is unchanged. Should an edit swap one
	// account for another, applyFile still rejects a share for an account that the servers lack.
	if len(draft.AddedShares()) == 0 || len(draft.Accounts) == len(draft.Before.Accounts) {
		return c.applyFile(ctx, draft.File)
	}

	// Apply the new accounts with the old shares, and then with the new shares.
	for _, shares := range [][]bus.AppShare{draft.Before.Shares, draft.Shares} {
		step, err := inventory.Open(draft.File.Path)
		if err != nil {
			return err
		}
		if err := step.Declare(inventory.AccountRows{Accounts: draft.Accounts, Shares: shares}); err != nil {
			return err
		}
		if err := c.applyFile(ctx, step); err != nil {
			return err
		}
	}
	return nil
}

// applyFile saves the inventory in file, regenerates the nodes' configuration, and makes the running servers load it.
// It restarts the servers only if their leaf node listener has to be opened or closed.
func (c *Cluster) applyFile(ctx context.Context, file *inventory.File) error {
	if len(c.state.Processes) == 0 { // no server runs, and the next start loads the changes
		return c.saveAndRender(ctx, file)
	}

	// Note which configuration each process runs with, so that they can be marked as up to date after the reload.
	digestsBefore, err := c.digests()
	if err != nil {
		return err
	}
	if err := c.saveAndRender(ctx, file); err != nil {
		return err
	}

	if err := c.restartForLeaves(ctx); err != nil {
		return err
	}
	if err := c.reloadAccounts(ctx); err != nil {
		return err
	}

	return c.markStillUpToDate(digestsBefore)
}

// checkAccountChanges returns an error if the cluster can't safely switch to the accounts and shares in inv, for
// example because someone deleted the line of an account that still has streams.
func (c *Cluster) checkAccountChanges(ctx context.Context, inv *inventory.Inventory) error {
	if err := cmp.Or(c.checkAccountsKept(ctx, inv.AccountNames()), c.checkShareOrder(ctx)); err != nil {
		return err
	}
	return c.checkNewAccounts(ctx, inv)
}

// saveAndRender makes file the cluster's inventory, and regenerates the nodes' configuration from it. If the inventory
// or the configuration is invalid, it puts both back as they were.
func (c *Cluster) saveAndRender(ctx context.Context, file *inventory.File) (err error) {
	c.ensureLoadedConfs()
	previous := c.Inventory
	previousLimits := c.installedJetStreamConf()

	// Validate and save the inventory.
	if c.Inventory, err = file.Parse(); err == nil {
		err = c.checkAccountChanges(ctx, c.Inventory)
	}
	if err == nil {
		err = file.Save()
	}
	if err != nil {
		c.Inventory = previous
		return err
	}

	// Generate the configuration and validate it. That includes any edit of nats.conf, which this command must not
	// apply. So the last call regenerates the files with the last nats.conf that worked.
	if err = c.Configure(ctx); err == nil {
		_, err = c.reviewServerConfs(ctx)
		err = cmp.Or(err, c.checkNoLocalConfEdit(), c.revertUntriedNATSConf(ctx))
	}
	if err != nil {
		// Undo everything. Pass the earlier JetStream limits, because configure would keep the higher ones that it has
		// just written.
		c.Inventory = previous
		return errors.Join(err, file.Restore(), c.configureKeepingLimits(ctx, previousLimits))
	}
	return nil
}

// warnOfSpace warns if the accounts' disk limits have been raised since before, and exceed the free space on this host,
// which stores all replicas.
func (c *Cluster) warnOfSpace(before *inventory.Inventory) {
	earlierGB, _ := inventory.AccountsSpace(before.Accounts)
	diskGB, _ := inventory.AccountsSpace(c.Inventory.Accounts)
	if freeGB, isKnown := proc.FreeDiskGB(c.Dir); isKnown && diskGB > max(earlierGB, freeGB) {
		c.Infof("WARNING: the accounts may store %d GiB, but the disk that holds %s has only %d GiB free", diskGB, c.ShortDir(), freeGB)
	}
}
