// Package inventoryedit edits application accounts, and the subjects they share, in a cluster's inventory file (nodes.env).
// Single-host and three-host clusters use the same edits, and differ only in how they apply the result.
package inventoryedit

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/internal/account/applimit"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/natsd/shareset"
)

// Cluster is a cluster whose inventory a command can change.
type Cluster interface {
	// Change calls edit on a draft of the inventory, and applies the result to the nodes. It asks for confirmation
	// before an account or share is removed, and if the inventory has other changes that were never applied. If the
	// change is rejected, the file stays as it was.
	Change(ctx context.Context, edit func(*Draft) error) error
	// Loaded returns the accounts and shares that any running server has.
	Loaded(ctx context.Context) (inventory.AccountRows, error)
	// OpenRecords connects to the cluster as its operator, to read its access records. The caller closes the result.
	OpenRecords(ctx context.Context) (*admin.Live, error)
	// Command turns words such as "account add shop" into a full command line for this cluster.
	Command(words string) bus.ShellLiteral
}

// Draft is an edited inventory that hasn't been saved yet.
type Draft struct {
	inventory.AccountRows                      // the accounts and shares after the edit
	File                  *inventory.File      // for changing other settings
	Before                *inventory.Inventory // the inventory before the edit

	Edit applied.Edit // complete only once the function Edit has returned

	// KeepsAccessOf names added accounts that may get the access that is already stored for their names.
	KeepsAccessOf []bus.AppAccount

	console dialog.Reporter
	cluster Cluster
}

// Edit reads the inventory at path, lets edit change a draft of it, and validates the result. The returned draft's File
// has all the changes, but is not saved, and its Edit.Changes lists them.
func Edit(c dialog.Reporter, cluster Cluster, path string, edit func(*Draft) error) (*Draft, error) {
	file, err := inventory.Open(path)
	if err != nil {
		return nil, err
	}
	before, err := file.Parse()
	if err != nil {
		return nil, err
	}

	itemsBefore := declaredItems(file, before)
	d := &Draft{File: file, Before: before, console: c, cluster: cluster}
	d.Accounts = slices.Clone(before.Accounts)
	d.Shares = slices.Clone(before.Shares)
	if err := edit(d); err != nil {
		return nil, err
	}

	if err := inventory.CheckLeafShares(d.LeafAccounts(), d.Shares); err != nil {
		return nil, err
	}

	// Write the edited accounts and shares into the file's text, and parse it again to validate the whole inventory.
	if err := file.Declare(d.AccountRows); err != nil {
		return nil, err
	}
	after, err := file.Parse()
	if err != nil {
		return nil, err
	}

	d.Edit.Changes = applied.Diff(itemsBefore, declaredItems(file, after))

	// If the inventory sets explicit totals for all accounts, the edit may have raised them.
	const raisedNote = "This raises %s to %d. Delete it from the inventory to have it computed."
	if after.SetsAccountsDisk && after.AccountsDiskGB > before.AccountsDiskGB {
		c.Infof(raisedNote, inventory.AccountsDiskKey, after.AccountsDiskGB)
	}
	if after.SetsAccountsMemory && after.AccountsMemoryMB > before.AccountsMemoryMB {
		c.Infof(raisedNote, inventory.AccountsMemoryKey, after.AccountsMemoryMB)
	}
	return d, nil
}

// declaredItems returns the accounts, shares and settings in an inventory, in a form that can be compared. inv is the
// parsed file.
func declaredItems(file *inventory.File, inv *inventory.Inventory) applied.Items {
	return applied.Files{Inventory: string(userfile.NormalizeText(file.Bytes()))}.Items(inv)
}

// AskFor records that the command has explicitly requested an item, whether or not the inventory already has it.
func (d *Draft) AskFor(kind applied.Kind, name string) {
	d.Edit.Named = append(d.Edit.Named, kind.Item(name))
}

// RequireAccount returns an error unless the draft has the named account.
func (d *Draft) RequireAccount(name bus.AppAccount) error {
	if d.Has(name) {
		return nil
	}
	return d.noAccountError(name).WithHint("%s", d.cluster.Command(bus.Command("account add %s", name)))
}

func (d *Draft) noAccountError(name bus.AppAccount) *bus.Error {
	return bus.E(bus.NotFound, "there is no account %s in the inventory %s", name, d.Before.Path)
}

// PutAccount adds or updates an account, and returns it. limits maps setting names, such as "disk", to their new
// values. Other limits keep their current values, or get the defaults in a new account.
func (d *Draft) PutAccount(name bus.AppAccount, limits map[string]string) (inventory.Account, error) {
	// Record that the command asked for this account, even if nothing about it changes.
	d.AskFor(applied.Account, string(name))
	account, exists := d.Before.Account(name)
	if !exists {
		account = inventory.Account{Name: name, Limits: applimit.ForNewAccount()}
	}

	for _, key := range slices.Sorted(maps.Keys(limits)) {
		if err := account.Set(key, limits[key]); err != nil {
			return account, clierr.Usagef("--%v", err) // the error starts with the key, which is also the flag's name
		}
	}

	d.Accounts = append(d.accountsWithout(name), account)
	return account, nil
}

func (d *Draft) accountsWithout(name bus.AppAccount) []inventory.Account {
	return slices.DeleteFunc(d.Accounts, func(a inventory.Account) bool { return a.Name == name })
}

// RemoveAccount removes an account from the draft. It fails if the account has shares, or if neither the inventory nor
// any server has it.
func (d *Draft) RemoveAccount(ctx context.Context, name bus.AppAccount) error {
	// Record that the command named this account, even if the inventory no longer has it.
	d.AskFor(applied.Account, string(name))

	// An interrupted run may have removed the account from the inventory, but not yet from the servers.
	if !d.Has(name) {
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

// AddShare adds a share (an export from one account to another) to the draft, and reports whether it is new. It may ask
// the user for confirmation.
func (d *Draft) AddShare(s bus.AppShare) (isNew bool, err error) {
	// Record that the command asked for this share, even if the inventory already has it.
	d.AskFor(applied.Share, s.String())
	if slices.Contains(d.Shares, s) {
		return false, nil
	}

	for _, side := range []bus.AppAccount{s.From, s.To} {
		if err := d.RequireAccount(side); err != nil {
			return false, err
		}
	}
	if err := shareset.ValidateAmong(s, d.Shares, d.Names()); err != nil {
		return false, err
	}

	d.Shares = append(d.Shares, s)

	// The share may combine with others to let messages reach a third account. If so, the user must confirm that.
	return true, d.confirmIndirectShares()
}

// AddedShares returns the shares that the draft adds to the inventory.
func (d *Draft) AddedShares() []bus.AppShare { return inventory.SharesNotIn(d.Before.Shares, d.Shares) }

// confirmIndirectShares asks for confirmation if the added shares, combined with others, would let one account's
// messages reach a third account.
func (d *Draft) confirmIndirectShares() error {
	if !inventory.WarnOfIndirectShares(d.console, d.Before.Shares, d.AddedShares()) {
		return nil
	}
	return d.console.Confirm("let a third account read these requests?")
}

// RemoveShare removes a share from the draft. If s.As is empty, s matches the share whatever its name in the importing
// account.
func (d *Draft) RemoveShare(ctx context.Context, s bus.AppShare) error {
	// Record that the command named this share, even if the inventory no longer has it.
	d.AskFor(applied.Share, s.String())
	matches := func(other bus.AppShare) bool {
		// Ignore the other share's local name if s specifies none.
		if s.As == "" {
			other.As = ""
		}
		return other == s
	}

	// An interrupted run may have removed the share from the inventory, but not yet from the servers.
	if !slices.ContainsFunc(d.Shares, matches) {
		loaded, err := d.cluster.Loaded(ctx)
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(loaded.Shares, matches) {
			return bus.E(bus.NotFound, "there is no share %q", s).WithHint("unibusctl share list")
		}
	}

	d.Shares = slices.DeleteFunc(d.Shares, matches)
	return nil
}

// Import adds the accounts and shares in rows to the draft, and asks for confirmation before changing an existing
// account. It removes nothing, and importing the same rows again changes nothing.
func (d *Draft) Import(rows inventory.AccountRows) error {
	// Put the rows into the draft. AskFor records that the command named an item, even if the inventory already has it.
	for _, a := range rows.Accounts {
		if err := d.checkSameInstallation(a); err != nil {
			return err
		}
		d.AskFor(applied.Account, string(a.Name))
		d.Accounts = append(d.accountsWithout(a.Name), d.withExistingSettings(a))
	}
	for _, s := range rows.Shares {
		d.AskFor(applied.Share, s.String())
		if !slices.Contains(d.Shares, s) {
			d.Shares = append(d.Shares, s)
		}
	}

	if err := shareset.ValidateShares(d.Shares, d.Names()); err != nil {
		return err
	}
	for _, a := range rows.Accounts {
		if err := d.confirmExistingAccount(d.withExistingSettings(a)); err != nil {
			return err
		}
	}
	return d.confirmIndirectShares()
}

// checkSameInstallation returns an error if an account with the imported one's name was migrated from another NATS
// installation. A plan that merges the account on purpose names no installation for it.
func (d *Draft) checkSameInstallation(imported inventory.Account) error {
	existing, _ := d.Before.Account(imported.Name)
	if imported.Installation == "" || existing.Installation == "" || imported.Installation == existing.Installation {
		return nil
	}
	return bus.E(bus.Conflict, "nothing was imported: account %s was migrated with another plan, and the two installations would share "+
		"its messages and streams", imported.Name).
		WithHint("run unibusctl migrate plan again with --rename OLD=NEW (OLD is '$G' if it had no accounts), or with --merge %s to "+
			"share the account. For the same installation, use the earlier plan's directory as --out", imported.Name)
}

// withExistingSettings returns the imported account a, with the existing account's switches, such as leaves=on, and its
// installation, if it has them.
func (d *Draft) withExistingSettings(a inventory.Account) inventory.Account {
	existing, _ := d.Before.Account(a.Name)
	a.AllowsLeaves = a.AllowsLeaves || existing.AllowsLeaves
	a.AcceptsSingleReplicas = a.AcceptsSingleReplicas || existing.AcceptsSingleReplicas
	a.Installation = cmp.Or(existing.Installation, a.Installation)
	return a
}

// confirmExistingAccount asks for confirmation before an import changes the limits or shares of an existing account.
// The imported account may be an unrelated one from another installation that happens to have the same name.
func (d *Draft) confirmExistingAccount(imported inventory.Account) error {
	existing, exists := d.Before.Account(imported.Name)
	if !exists {
		return nil
	}
	d.console.Infof("The cluster already has an account %s. If the file refers to a different account, "+
		"run migrate plan again with --rename.", imported.Name)

	var changes []string
	if existing.Row() != imported.Row() {
		changes = append(changes, fmt.Sprintf("change it from %q to %q", existing.Row(), imported.Row()))
	}
	for _, s := range d.AddedShares() {
		if s.Involves(imported.Name) {
			changes = append(changes, fmt.Sprintf("add the share %q", s))
		}
	}

	if len(changes) == 0 {
		return nil
	}
	return d.console.Confirm(fmt.Sprintf("account %s exists already: %s?", imported.Name, strings.Join(changes, ", and ")))
}
