package local

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/inventoryedit"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
	"unibus.internal/cli/unibusctl/internal/term"
)

// Change implements inventoryedit.Cluster. It returns when every running server has the change.
func (c *Cluster) Change(ctx context.Context, edit func(*inventoryedit.Draft) error) error {
	return c.withLock(ctx, func() error {
		if c.inventory == nil {
			return c.noClusterError()
		}
		if len(c.localNodes()) < len(c.inventory.Nodes) {
			return bus.E(bus.Conflict, "nodes of the local cluster in %s have moved to separate hosts, "+
				"which this command cannot configure", c.Dir).
				WithHint("make the change in the inventory of the three-host cluster instead. See unibusctl help declare-accounts")
		}
		c.Heading = c.inventory.Heading()
		c.AroundQuestion = func(ask func() error) error { return c.askUnlocked(ctx, ask) }
		defer func() { c.AroundQuestion = nil }()
		c.warnOfEditedShares()
		d, err := inventoryedit.Edit(c.Console, c, c.inventory.Path, edit)
		if err != nil {
			return err
		}
		if err := c.confirmRemovals(ctx, d); err != nil {
			return err
		}
		changes, err := c.planDraft(ctx, d)
		if err != nil {
			return err
		}
		apply := func() error {
			if err := c.applyDraft(ctx, d); err != nil {
				return err
			}
			return c.closeOutdatedLinks(ctx, changes)
		}
		if err := c.applyAndAudit(ctx, changes, apply); err != nil {
			return err
		}
		c.warnOfDeletions(ctx, d.AddedShares())
		c.warnOfSpace(d.Before)
		return nil
	})
}

// Loaded implements inventoryedit.Cluster.
func (c *Cluster) Loaded(ctx context.Context) (loaded inventory.AccountRows, err error) {
	servers, err := c.readServerMetadata(ctx)
	for _, metadata := range servers {
		loaded.AddLoaded(metadata)
	}
	return loaded, err
}

// Command implements inventoryedit.Cluster.
func (c *Cluster) Command(words string) bus.ShellLiteral {
	if c.IsInUse {
		return bus.ShellLiteral(term.Program + " " + words)
	}
	return c.withDir("unibusctl local " + words)
}

// confirmRemovals asks before a share or an account ends. It refuses an account that may have streams.
func (c *Cluster) confirmRemovals(ctx context.Context, d *inventoryedit.Draft) error {
	for _, s := range inventory.SharesNotIn(d.Shares, d.Before.Shares) {
		if err := c.Confirm(fmt.Sprintf("end the share %q?", s)); err != nil {
			return err
		}
	}
	for _, name := range slices.DeleteFunc(d.Before.AccountNames(), d.Has) {
		for _, n := range c.localNodes() {
			if !c.isRunning(n.Name, natsServer) { // only a running server knows its memory streams
				return bus.E(bus.Unavailable, "account %s cannot be removed while %s is stopped, because the account may have streams on that node",
					name, n.Name).
					WithHint("%s", c.withDir("unibusctl local up"))
			}
		}
		if err := c.checkAccountsKept(ctx, d.Names()); err != nil {
			return err
		}
		if !c.Yes { // show the leftovers before the question is asked
			rollout.WarnOfLeftovers(ctx, c.Console, c.Live, c.operatorEndpoints(), rollout.AccountChanges{Removed: []bus.AppAccount{name}})
		}
		if err := c.Confirm(fmt.Sprintf("remove account %s, and close its connections?", name)); err != nil {
			return err
		}
	}
	return nil
}

// applyDraft applies new accounts before new shares: a share that arrives together with its account would lose messages.
func (c *Cluster) applyDraft(ctx context.Context, d *inventoryedit.Draft) error {
	if len(d.AddedShares()) == 0 || len(d.Accounts) == len(d.Before.Accounts) {
		return c.applyFile(ctx, d.File)
	}
	if err := c.checkShareLevel(ctx, d.AddedShares()); err != nil {
		return err
	}
	for _, shares := range [][]bus.AppShare{d.Before.Shares, d.Shares} {
		step, err := inventory.Open(d.File.Path)
		if err != nil {
			return err
		}
		if err := step.Declare(inventory.AccountRows{Accounts: d.Accounts, Shares: shares}); err != nil {
			return err
		}
		if err := c.applyFile(ctx, step); err != nil {
			return err
		}
	}
	return nil
}

// applyFile saves the inventory, and makes the running servers load it.
func (c *Cluster) applyFile(ctx context.Context, file *inventory.File) error {
	if len(c.state.Processes) == 0 { // no server runs, and the next start loads the changes
		return c.saveAndRender(ctx, file)
	}
	before, err := c.digests()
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
	if err := c.keepCurrent(before); err != nil {
		return err
	}
	return c.warnOfLeftovers(ctx)
}

// checkDeclarations refuses accounts and shares that the cluster cannot take, as after somebody has deleted a row.
func (c *Cluster) checkDeclarations(ctx context.Context, inv *inventory.Inventory) error {
	return cmp.Or(c.checkAccountsKept(ctx, inv.AccountNames()), c.checkShareLevel(ctx, c.addedShares()), c.checkShareOrder(ctx))
}

// saveAndRender writes the inventory and the configuration. If they are refused, both stay as they were.
func (c *Cluster) saveAndRender(ctx context.Context, file *inventory.File) (err error) {
	earlier := c.inventory
	installed := c.installedJetStreamConf()
	if c.inventory, err = file.Parse(); err == nil {
		err = c.checkDeclarations(ctx, c.inventory)
	}
	if err == nil {
		err = file.Save()
	}
	if err != nil {
		c.inventory = earlier
		return err
	}
	rendered := c.renderedAccounts()
	if err = c.configure(); err == nil {
		err = cmp.Or(c.checkAccountRules(), c.checkServerAccepts(ctx), c.holdConf())
	}
	if err != nil {
		c.inventory = earlier
		return errors.Join(err, file.Restore(), c.configureWith(installed))
	}
	return c.noteChangedAccounts(rendered)
}

// warnOfSpace compares limits that were raised with the disk of this machine, which holds all replicas.
func (c *Cluster) warnOfSpace(before *inventory.Inventory) {
	earlierGB, _ := inventory.AccountsSpace(before.Accounts)
	diskGB, _ := inventory.AccountsSpace(c.inventory.Accounts)
	if freeGB, isKnown := freeDiskGB(c.Dir); isKnown && diskGB > max(earlierGB, freeGB) {
		c.Infof("WARNING: the accounts may store %d GiB, but the disk that holds %s has only %d GiB free", diskGB, c.ShortDir(), freeGB)
	}
}
