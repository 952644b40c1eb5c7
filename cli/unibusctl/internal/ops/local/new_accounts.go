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
		stored, _ := remote.StoredAppStreams(d.StoreDir(n.Name)) // an unreadable store exempts no account
		check.Stored = append(check.Stored, stored...)
	}
	return check
}

// CheckNewAccounts returns an error if old credentials would open an account that inv adds, or if the cluster can't say.
func (d *Directory) CheckNewAccounts(ctx context.Context, inv *inventory.Inventory) error {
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

// AcceptWithheldAccounts checks the withheld accounts, and puts them back into d.Inventory if all of them pass. The
// cluster must be running.
func (d *Directory) AcceptWithheldAccounts(ctx context.Context) error {
	if err := d.LeftoversCheck().Run(ctx, d.withheldAccounts); err != nil {
		return err
	}
	d.AcceptAccounts(d.withheldAccounts)
	return d.LoadInventory()
}

// HasWithheldAccounts reports whether the inventory file has new accounts that haven't passed the check yet.
func (d *Directory) HasWithheldAccounts() bool { return len(d.withheldAccounts) > 0 }

// AcceptAccounts exempts the named accounts from the check for the rest of this command.
func (d *Directory) AcceptAccounts(names []bus.AppAccount) {
	d.acceptedAccounts = append(d.acceptedAccounts, names...)
}
