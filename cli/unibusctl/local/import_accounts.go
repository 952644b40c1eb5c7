package local

import (
	"context"
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/nodes"
)

// ImportAccounts declares the accounts of rows, and then its shares: a share that arrives together with its account would lose
// messages. It removes nothing, and a second run changes nothing.
func (c *Cluster) ImportAccounts(ctx context.Context, rows nodes.AccountRows) error {
	err := c.changeDeclarations(ctx, func(d *declarations) error {
		var questions []string
		for _, a := range rows.Accounts {
			if present, exists := c.inventory.Account(a.Name); exists && present.Limits != a.Limits {
				questions = append(questions, fmt.Sprintf("account %s exists already: change it from %q to %q?", a.Name, present.Row(), a.Row()))
			}
			d.accounts = append(withoutAccount(d.accounts, a.Name), a)
		}
		if _, err := d.sharesWith(rows.Shares); err != nil { // before anything has changed
			return err
		}
		for _, question := range questions {
			if err := c.Confirm(question); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil || len(rows.Shares) == 0 {
		return err
	}
	return c.changeDeclarations(ctx, func(d *declarations) (err error) {
		d.shares, err = d.sharesWith(rows.Shares)
		return err
	})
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
