package local

import (
	"context"
	"os"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/leftovers"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// Whether old credentials would open a new account can be checked only while the cluster runs. So an account that was
// added to the inventory by hand is withheld: it is left out of c.Inventory, and therefore out of the generated files,
// until it has passed the check.

// newAccounts returns the accounts in inv that the generated configuration lacks. It returns none for a cluster that
// has never run, or whose generated files are lost, because that is being installed or recovered.
func (d *Directory) newAccounts(inv *inventory.Inventory) []bus.AppAccount {
	i := slices.IndexFunc(inv.Nodes, IsLocal)
	if i < 0 || !localfile.Exists(d.Path(stateFile)) {
		return nil
	}
	rendered, err := os.ReadFile(d.Path(inv.Nodes[i].Name, "etc", nodeconf.AccountsConf))
	if err != nil {
		return nil
	}
	return leftovers.Added(nodeconf.DeclaredAccounts(rendered), inv.AccountNames())
}

// LeftoversCheck returns the check of whether old credentials would open a new account.
func (d *Directory) LeftoversCheck() leftovers.Check {
	check := leftovers.Check{Open: d.Live, Reach: d.OperatorEndpoints(), Kept: d.acceptedAccounts}
	for _, n := range d.LocalNodes() {
		stored, _ := remote.StoredAppStreams(d.storeDir(n.Name)) // an unreadable store exempts no account
		check.Stored = append(check.Stored, stored...)
	}
	return check
}

// checkNewAccounts returns an error if old credentials would open an account that inv adds, or if the cluster can't say.
func (d *Directory) checkNewAccounts(ctx context.Context, inv *inventory.Inventory) error {
	return d.LeftoversCheck().Run(ctx, d.newAccounts(inv))
}

// withholdNewAccounts removes the unchecked new accounts and their shares from d.Inventory, and lists them in
// d.withheldAccounts. The file is unchanged.
func (d *Directory) withholdNewAccounts() {
	d.withheldAccounts = d.newAccounts(d.Inventory)
	if len(d.withheldAccounts) == 0 {
		return
	}

	d.withheldAccounts = d.LeftoversCheck().Unchecked(d.withheldAccounts)
	d.Inventory.Accounts = slices.DeleteFunc(d.Inventory.Accounts, func(a inventory.Account) bool {
		return slices.Contains(d.withheldAccounts, a.Name)
	})
	d.Inventory.Shares = slices.DeleteFunc(d.Inventory.Shares, func(s bus.AppShare) bool {
		return slices.ContainsFunc(d.withheldAccounts, s.Involves)
	})
}

// acceptWithheldAccounts checks the withheld accounts, and puts them back into d.Inventory if all of them pass. The
// cluster must be running.
func (d *Directory) acceptWithheldAccounts(ctx context.Context) error {
	if err := d.LeftoversCheck().Run(ctx, d.withheldAccounts); err != nil {
		return err
	}
	d.acceptedAccounts = append(d.acceptedAccounts, d.withheldAccounts...)
	return d.LoadInventory()
}

// addWithheldAccounts restarts the healthy cluster's servers with the accounts that its start has withheld. If those
// are rejected, the cluster keeps running without them, and c.accountRefusal says why.
func (c *Cluster) addWithheldAccounts(ctx context.Context, o UpOptions) error {
	// Another start would try a failed edit of nats.conf again. That failure is reported first.
	if len(c.withheldAccounts) == 0 || c.natsConfEdit.failure != nil {
		return nil
	}

	err := c.withLock(ctx, func() error {
		if c.accountRefusal = c.acceptWithheldAccounts(ctx); c.accountRefusal != nil {
			c.Infof("The cluster is running, but without the new accounts in %s.", c.InventoryFile())
			return nil
		}
		_, err := c.startAll(ctx, o)
		return err
	})
	if err != nil || c.accountRefusal != nil {
		return err
	}
	return c.waitHealthyAndRollOutConf(ctx)
}
