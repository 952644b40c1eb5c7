package local

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/nodes"
)

// ImportAccounts declares the accounts of rows, and then its shares: a share that arrives together with its account would lose
// messages. It removes nothing, and a second run changes nothing.
func (c *Cluster) ImportAccounts(ctx context.Context, rows nodes.AccountRows) error {
	err := c.changeDeclarations(ctx, func(d *declarations) error {
		for _, a := range rows.Accounts {
			d.accounts = append(withoutAccount(d.accounts, a.Name), a)
		}
		shares, err := d.sharesWith(rows.Shares) // before anything has changed
		if err != nil {
			return err
		}
		added := nodes.SharesNotIn(d.shares, shares)
		for _, a := range rows.Accounts {
			if err := c.confirmExistingAccount(a, added); err != nil {
				return err
			}
		}
		return c.confirmIndirectShares(d.shares, added)
	})
	if err != nil || len(rows.Shares) == 0 {
		return err
	}
	return c.changeDeclarations(ctx, func(d *declarations) (err error) {
		d.shares, err = d.sharesWith(rows.Shares)
		return err
	})
}

// confirmExistingAccount asks before an import changes the limits or the shares of an account that the cluster has. It may be
// a namesake from another installation.
func (c *Cluster) confirmExistingAccount(a nodes.Account, added []bus.AppShare) error {
	present, exists := c.inventory.Account(a.Name)
	if !exists {
		return nil
	}
	c.Infof("The cluster has an account %s. If the file means another one, repeat migrate plan with --rename.", a.Name)
	var changes []string
	if present.Limits != a.Limits {
		changes = append(changes, fmt.Sprintf("change it from %q to %q", present.Row(), a.Row()))
	}
	for _, s := range added {
		if s.Involves(a.Name) {
			changes = append(changes, fmt.Sprintf("add the share %q", s))
		}
	}
	if len(changes) == 0 {
		return nil
	}
	return c.Confirm(fmt.Sprintf("account %s exists already: %s?", a.Name, strings.Join(changes, ", and ")))
}

// sharesWith returns the shares of d together with more, or an error if its accounts cannot have them all.
func (d *declarations) sharesWith(more []bus.AppShare) ([]bus.AppShare, error) {
	shares := slices.Clone(d.shares)
	for _, s := range more {
		if !slices.Contains(shares, s) {
			shares = append(shares, s)
		}
	}
	var names []bus.AppAccount
	for _, a := range d.accounts {
		names = append(names, a.Name)
	}
	return shares, bus.ValidateShares(shares, names)
}
