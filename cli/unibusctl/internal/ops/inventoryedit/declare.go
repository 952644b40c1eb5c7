// Package inventoryedit edits application accounts, and the subjects they share, in a cluster's inventory file (nodes.env).
// Single-host and three-host clusters use the same edits, and differ only in how they apply the result.
package inventoryedit

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/applimit"
)

// Cluster is a cluster whose inventory a command can change.
type Cluster interface {
	// Change lets edit change a draft of the inventory, and applies that. It asks before an account or a share ends, and if the
	// inventory has other changes that were never applied. A change that is refused leaves the file as it was.
	Change(ctx context.Context, edit func(*Draft) error) error
	// Loaded returns the accounts and shares that any running server has.
	Loaded(ctx context.Context) (inventory.AccountRows, error)
	// Command completes words such as "account add shop" to a command for this cluster.
	Command(words string) bus.ShellLiteral
}

// Draft is a change of an inventory that is not saved yet.
type Draft struct {
	inventory.AccountRows                 // as they will be
	File                  *inventory.File // for changes of other keys
	Before                *inventory.Inventory

	Edit applied.Edit // complete when the function Edit returns

	console *term.Console
	cluster Cluster
}

// Edit returns the draft that edit makes of the inventory in path. Its File has all changes, and is valid.
func Edit(c *term.Console, cluster Cluster, path string, edit func(*Draft) error) (*Draft, error) {
	file, err := inventory.Open(path)
	if err != nil {
		return nil, err
	}
	before, err := file.Parse()
	if err != nil {
		return nil, err
	}
	declared := itemsOf(file, before)
	d := &Draft{File: file, Before: before, console: c, cluster: cluster}
	d.Accounts = slices.Clone(before.Accounts)
	d.Shares = slices.Clone(before.Shares)
	if err := edit(d); err != nil {
		return nil, err
	}
	if err := inventory.CheckLeafShares(d.LeafAccounts(), d.Shares); err != nil {
		return nil, err
	}
	if err := file.Declare(d.AccountRows); err != nil {
		return nil, err
	}
	after, err := file.Parse()
	if err != nil {
		return nil, err
	}
	d.Edit.Changes = applied.Diff(declared, itemsOf(file, after))
	const raised = "This raises %s to %d. Delete it from the inventory to have it computed."
	if after.SetsAccountsDisk && after.AccountsDiskGB > before.AccountsDiskGB {
		c.Infof(raised, inventory.AccountsDiskKey, after.AccountsDiskGB)
	}
	if after.SetsAccountsMemory && after.AccountsMemoryMB > before.AccountsMemoryMB {
		c.Infof(raised, inventory.AccountsMemoryKey, after.AccountsMemoryMB)
	}
	return d, nil
}

// itemsOf returns what an inventory declares. inv is the parsed file.
func itemsOf(file *inventory.File, inv *inventory.Inventory) applied.Items {
	return applied.Files{Inventory: string(bus.NormalizeText(file.Bytes()))}.Items(inv)
}

// AskFor notes that the command asks for an item, whether or not the inventory has it already.
func (d *Draft) AskFor(kind applied.Kind, name string) {
	d.Edit.Named = append(d.Edit.Named, kind.Item(name))
}

// RequireAccount returns an error unless the inventory has an account.
func (d *Draft) RequireAccount(name bus.AppAccount) error {
	if d.Has(name) {
		return nil
	}
	return d.noAccountError(name).WithHint("%s", d.cluster.Command(bus.Command("account add %s", name)))
}

func (d *Draft) noAccountError(name bus.AppAccount) *bus.Error {
	return bus.E(bus.NotFound, "there is no account %s in the inventory %s", name, d.Before.Path)
}

// PutAccount declares an account. limits maps keys of its row, such as disk, to their values. Of an account that exists, only
// these change.
func (d *Draft) PutAccount(name bus.AppAccount, limits map[string]string) (inventory.Account, error) {
	d.AskFor(applied.Account, string(name))
	account, exists := d.Before.Account(name)
	if !exists {
		account = inventory.Account{Name: name, Limits: applimit.ForNewAccount()}
	}
	for _, key := range slices.Sorted(maps.Keys(limits)) {
		if err := account.Set(key, limits[key]); err != nil {
			return account, term.Usagef("--%v", err)
		}
	}
	d.Accounts = append(d.accountsWithout(name), account)
	return account, nil
}

func (d *Draft) accountsWithout(name bus.AppAccount) []inventory.Account {
	return slices.DeleteFunc(d.Accounts, func(a inventory.Account) bool { return a.Name == name })
}

// RemoveAccount removes an account that has no shares.
func (d *Draft) RemoveAccount(ctx context.Context, name bus.AppAccount) error {
	d.AskFor(applied.Account, string(name))
	if !d.Has(name) { // an interrupted run may have changed the inventory, and not yet the servers
		loaded, err := d.cluster.Loaded(ctx)
		if err != nil {
			return err
		}
		if !loaded.Has(name) {
			return d.noAccountError(name).WithHint("unibusctl account list")
		}
	}
	for _, s := range d.Shares {
		if s.Involves(name) {
			return bus.E(bus.Conflict, "account %s cannot be removed while it has the share %q (an export to or from another account)", name, s).
				WithHint("%s", d.cluster.Command(bus.Command("share remove %s %s %s %s", s.From, s.To, "--"+string(s.Kind), s.Name())))
		}
	}
	d.Accounts = d.accountsWithout(name)
	return nil
}

// AddShare declares a share, and reports whether it is new.
func (d *Draft) AddShare(s bus.AppShare) (isNew bool, err error) {
	d.AskFor(applied.Share, s.String())
	if slices.Contains(d.Shares, s) {
		return false, nil
	}
	for _, side := range []bus.AppAccount{s.From, s.To} {
		if err := d.RequireAccount(side); err != nil {
			return false, err
		}
	}
	if err := s.ValidateAmong(d.Shares, d.Names()); err != nil {
		return false, err
	}
	d.Shares = append(d.Shares, s)
	return true, d.confirmIndirectShares()
}

// AddedShares returns the shares that the draft adds to the inventory.
func (d *Draft) AddedShares() []bus.AppShare { return inventory.SharesNotIn(d.Before.Shares, d.Shares) }

// confirmIndirectShares asks before shares are added that connect two accounts which none of them names together.
func (d *Draft) confirmIndirectShares() error {
	if !inventory.WarnOfIndirectShares(d.console, d.Before.Shares, d.AddedShares()) {
		return nil
	}
	return d.console.Confirm("let a third account read these requests?")
}

// RemoveShare removes a share. If s.As is empty, s matches the share under any name in the importer.
func (d *Draft) RemoveShare(ctx context.Context, s bus.AppShare) error {
	d.AskFor(applied.Share, s.String())
	isMeant := func(other bus.AppShare) bool {
		if s.As == "" {
			other.As = ""
		}
		return other == s
	}
	if !slices.ContainsFunc(d.Shares, isMeant) { // as in RemoveAccount
		loaded, err := d.cluster.Loaded(ctx)
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(loaded.Shares, isMeant) {
			return bus.E(bus.NotFound, "there is no share %q", s).WithHint("unibusctl share list")
		}
	}
	d.Shares = slices.DeleteFunc(d.Shares, isMeant)
	return nil
}

// Import declares the accounts and shares of rows. It removes nothing, and a second run changes nothing.
func (d *Draft) Import(rows inventory.AccountRows) error {
	for _, a := range rows.Accounts {
		d.AskFor(applied.Account, string(a.Name))
		d.Accounts = append(d.accountsWithout(a.Name), d.keepingLeaves(a))
	}
	for _, s := range rows.Shares {
		d.AskFor(applied.Share, s.String())
		if !slices.Contains(d.Shares, s) {
			d.Shares = append(d.Shares, s)
		}
	}
	if err := bus.ValidateShares(d.Shares, d.Names()); err != nil {
		return err
	}
	for _, a := range rows.Accounts {
		if err := d.confirmExistingAccount(d.keepingLeaves(a)); err != nil {
			return err
		}
	}
	return d.confirmIndirectShares()
}

// keepingLeaves returns an imported account that still allows leaf nodes if the present one does.
func (d *Draft) keepingLeaves(a inventory.Account) inventory.Account {
	a.AllowsLeaves = a.AllowsLeaves || slices.Contains(d.Before.LeafAccounts(), a.Name)
	return a
}

// confirmExistingAccount asks before an import changes the limits or the shares of an account that the cluster has. It may be
// a namesake from another installation.
func (d *Draft) confirmExistingAccount(a inventory.Account) error {
	present, exists := d.Before.Account(a.Name)
	if !exists {
		return nil
	}
	d.console.Infof("The cluster already has an account %s. If the file refers to a different account, "+
		"run migrate plan again with --rename.", a.Name)
	var changes []string
	if present.Row() != a.Row() {
		changes = append(changes, fmt.Sprintf("change it from %q to %q", present.Row(), a.Row()))
	}
	for _, s := range d.AddedShares() {
		if s.Involves(a.Name) {
			changes = append(changes, fmt.Sprintf("add the share %q", s))
		}
	}
	if len(changes) == 0 {
		return nil
	}
	return d.console.Confirm(fmt.Sprintf("account %s exists already: %s?", a.Name, strings.Join(changes, ", and ")))
}
