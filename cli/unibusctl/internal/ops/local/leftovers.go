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
// added to the inventory by hand is withheld: it is left out of c.inventory, and therefore out of the generated files,
// until it has passed the check.

// newAccounts returns the accounts in inv that the generated configuration lacks. It returns none for a cluster that
// has never run, or whose generated files are lost, because that is being installed or recovered.
func (c *Cluster) newAccounts(inv *inventory.Inventory) []bus.AppAccount {
	i := slices.IndexFunc(inv.Nodes, isLocal)
	if i < 0 || !localfile.Exists(c.path(stateFile)) {
		return nil
	}
	rendered, err := os.ReadFile(c.path(inv.Nodes[i].Name, "etc", nodeconf.AccountsConf))
	if err != nil {
		return nil
	}
	return leftovers.Added(nodeconf.DeclaredAccounts(rendered), inv.AccountNames())
}

func (c *Cluster) leftoversCheck() leftovers.Check {
	check := leftovers.Check{Open: c.Live, Reach: c.operatorEndpoints(), Kept: c.acceptedAccounts}
	for _, n := range c.localNodes() {
		stored, _ := remote.StoredAppStreams(c.storeDir(n.Name)) // an unreadable store exempts no account
		check.Stored = append(check.Stored, stored...)
	}
	return check
}

// checkNewAccounts returns an error if old credentials would open an account that inv adds, or if the cluster can't say.
func (c *Cluster) checkNewAccounts(ctx context.Context, inv *inventory.Inventory) error {
	return c.leftoversCheck().Run(ctx, c.newAccounts(inv))
}

// withholdNewAccounts removes the unchecked new accounts and their shares from c.inventory, and lists them in
// c.withheldAccounts. The file is unchanged.
func (c *Cluster) withholdNewAccounts() {
	c.withheldAccounts = c.newAccounts(c.inventory)
	if len(c.withheldAccounts) == 0 {
		return
	}

	c.withheldAccounts = c.leftoversCheck().Unchecked(c.withheldAccounts)
	c.inventory.Accounts = slices.DeleteFunc(c.inventory.Accounts, func(a inventory.Account) bool {
		return slices.Contains(c.withheldAccounts, a.Name)
	})
	c.inventory.Shares = slices.DeleteFunc(c.inventory.Shares, func(s bus.AppShare) bool {
		return slices.ContainsFunc(c.withheldAccounts, s.Involves)
	})
}

// acceptWithheldAccounts checks the withheld accounts, and puts them back into c.inventory if all of them pass. The
// cluster must be running.
func (c *Cluster) acceptWithheldAccounts(ctx context.Context) error {
	if err := c.leftoversCheck().Run(ctx, c.withheldAccounts); err != nil {
		return err
	}
	c.acceptedAccounts = append(c.acceptedAccounts, c.withheldAccounts...)
	return c.loadInventory()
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
