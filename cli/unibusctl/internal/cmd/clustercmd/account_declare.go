package clustercmd

import (
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/inventoryedit"
	"unibus.internal/internal/account/applimit"
	"unibus.internal/internal/wording"
)

// AccountCommands returns the subcommands of account that change the inventory.
func AccountCommands(a *cmdutil.App) []*cli.Command {
	return []*cli.Command{
		accountAddCommand(a),
		accountSetCommand(a),
		accountImportCommand(a),
		accountRemoveCommand(a),
	}
}

// limitFlags returns a flag for each limit of an account, and each switch. Each flag has the name of its key in the
// inventory. With showsDefaults, the help includes the defaults for a new account.
func limitFlags(showsDefaults bool) (flags []cli.Flag) {
	for _, limit := range applimit.All() {
		usage := limit.Help
		if showsDefaults && !limit.IsOptional() {
			usage += "; default: " + limit.Format(limit.Get(applimit.ForNewAccount()))
		}
		flags = append(flags, &cli.StringFlag{Name: limit.Key, Usage: usage})
	}
	return append(flags, &cli.BoolFlag{
		Name:  inventory.LeavesKey,
		Usage: "allow leaf node connections (the first account to allow them restarts the nodes); turn off with --leaves=false",
	}, &cli.BoolFlag{
		Name:  inventory.SingleReplicasKey,
		Usage: "accept that a disk failure loses the streams with one replica, and stop warning about them; undo with --single-replicas=false",
	})
}

func missingLimitError() error {
	var flags []string
	for _, key := range applimit.Keys() {
		flags = append(flags, "--"+key)
	}
	return clierr.Usagef("there is nothing to change in the account. You must name a limit to set, using one of these flags: %s", wording.JoinWithOr(flags))
}

// givenLimits returns the values of the limit flags and switches that were set on the command line, by inventory
// key.
func givenLimits(c *cli.Context) map[string]string {
	limits := map[string]string{}
	for _, key := range applimit.Keys() {
		if c.IsSet(key) {
			limits[key] = c.String(key)
		}
	}
	for _, key := range inventory.SwitchKeys() {
		switch {
		case c.Bool(key):
			limits[key] = "on"
		case c.IsSet(key):
			limits[key] = "off"
		}
	}
	return limits
}

// KeepAccessFlag accepts a new account although access is already stored for its name.
const KeepAccessFlag = "keep-access"

// accountAddCommand returns `account add`.
func accountAddCommand(a *cmdutil.App) *cli.Command {
	var name bus.AppAccount
	return withInventory(a, cli.Command{
		Name: "add", ArgsUsage: "ACCOUNT", Usage: "create an application account",
		Description: "Creates a NATS account with its own subjects, streams and limits. The command adds the account to the " +
			"cluster's inventory (nodes.env) and applies the change. Clients stay connected. The exception is the first time you " +
			"enable leaf nodes with --leaves, which restarts the nodes.\n\n" +
			"If the account already exists, only the limits that you specify are changed.\n\n" +
			"A name is rejected if grants, tokens, invites or groups already refer to it, such as those of a removed account. " +
			"To bring back the same account with that access, for example after a restore, add --keep-access.\n\n" +
			"   unibusctl account add shop\n" +
			"   unibusctl account add shop --disk 5GB --streams 100",
		Flags: append(limitFlags(true /* showsDefaults */), &cli.BoolFlag{
			Name: KeepAccessFlag, Usage: "let the grants, tokens, invites and groups that are stored for this name open the account",
		}),
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&name, bus.ParseAppAccount)),
	}, func(c *cli.Context, cluster inventoryedit.Cluster) error {
		return runAccountPut(c, a, cluster, name, true /* mayAdd */)
	})
}

func accountSetCommand(a *cmdutil.App) *cli.Command {
	var name bus.AppAccount
	return withInventory(a, cli.Command{
		Name: "set", ArgsUsage: "ACCOUNT", Usage: "change an application account's limits",
		Description: "Updates the limits that you specify in the cluster's inventory (nodes.env), and applies the change to the\n" +
			"nodes. Lowering a limit never deletes data.\n\n" +
			"   unibusctl account set shop --disk 30GB\n" +
			"   unibusctl account set shop --leaves",
		Flags:  limitFlags(false /* showsDefaults */),
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&name, bus.ParseAppAccount)),
	}, func(c *cli.Context, cluster inventoryedit.Cluster) error {
		if len(givenLimits(c)) == 0 {
			return missingLimitError()
		}
		return runAccountPut(c, a, cluster, name, false /* mayAdd */)
	})
}

// runAccountPut sets an account's limits from the command line, applies the change to the cluster and prints the
// result. If the account doesn't exist, it is created if mayAdd is set, and is otherwise an error.
func runAccountPut(c *cli.Context, a *cmdutil.App, cluster inventoryedit.Cluster, name bus.AppAccount, mayAdd bool) error {
	var account inventory.Account
	var isNew bool
	err := cluster.Change(c.Context, func(d *inventoryedit.Draft) (err error) {
		isNew = !d.Has(name)
		if isNew && !mayAdd {
			return d.RequireAccount(name) // fails with "no such account"
		}
		if c.Bool(KeepAccessFlag) {
			d.KeepsAccessOf = []bus.AppAccount{name}
		}
		account, err = d.PutAccount(name, givenLimits(c))
		return err
	})
	if err != nil {
		return err
	}

	// The hints below are deferred so that they appear after the result. Row formats the account as in the inventory.
	result := map[string]any{"name": name, "limits": account.Limits, "added": isNew}
	if account.AllowsLeaves {
		result["leaves"] = true
	}
	if account.AcceptsSingleReplicas {
		result["accepts_single_replicas"] = true
	}
	if c.Bool(inventory.LeavesKey) {
		defer a.Infof("To connect a leaf node: %s", bus.Command("unibusctl token create SITE --account %s --leaf --out DIR --expires never", name))
	}
	if !isNew {
		return a.PrintResult(result, "account %s", account.Row())
	}
	defer func() {
		a.Infof("Next: %s", bus.Command("unibusctl account grant %s USER --read-only", name))
		a.Infof("Or for an application: %s", bus.Command("unibusctl token create NAME --account %s --read-only --expires never", name))
		a.Infof("To allow more than reading, see: unibusctl help account-rights")
	}()
	return a.PrintResult(result, "added %s", account.Row())
}

// accountRemoveCommand returns `account remove`.
func accountRemoveCommand(a *cmdutil.App) *cli.Command {
	var name bus.AppAccount
	return withInventory(a, cli.Command{
		Name: "remove", ArgsUsage: "ACCOUNT", Usage: "remove an application account",
		Description: "Removes the account and disconnects its clients. You must first delete its streams and stop any sharing\n" +
			"with other accounts.\n\n" +
			"If anyone has had access to the account, its name stays reserved, so that their credentials can't open a\n" +
			"new account.\n\n" +
			"   unibusctl account remove shop --yes",
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&name, bus.ParseAppAccount)),
	}, func(c *cli.Context, cluster inventoryedit.Cluster) error {
		if err := cluster.Change(c.Context, func(d *inventoryedit.Draft) error { return d.RemoveAccount(c.Context, name) }); err != nil {
			return err
		}
		return a.PrintResult(map[string]any{"name": name, "removed": true}, "removed account %s", name)
	})
}

// accountImportCommand returns `account import`.
func accountImportCommand(a *cmdutil.App) *cli.Command {
	var file string
	return withInventory(a, cli.Command{
		Name: "import", ArgsUsage: "FILE", Usage: "add accounts and shares from a file",
		Description: "Adds the application accounts in FILE to the cluster, along with anything they share with each other. " +
			"FILE contains ACCOUNT and SHARE lines in the format of nodes.env, and is usually written by `unibusctl migrate plan`. " +
			"Nothing is removed. No clients are disconnected, unless the file enables leaf node connections for the first time, " +
			"which restarts the nodes.\n\n" +
			"The command asks for confirmation if the import would change an existing account's limits or shares. It also asks if " +
			"overlapping shares would let one account read another account's service requests.\n\n" +
			"   unibusctl account import move/accounts.env",
		Before: cmdutil.ParseArgs(cmdutil.StringArg(&file)),
	}, func(c *cli.Context, cluster inventoryedit.Cluster) error {
		rows, err := inventory.ReadAccountRows(file)
		if err != nil {
			return err
		}
		if err := cluster.Change(c.Context, func(d *inventoryedit.Draft) error { return d.Import(rows) }); err != nil {
			return err
		}
		return printImportedRows(a, rows)
	})
}

// printImportedRows prints the accounts and shares that `account import` has added.
func printImportedRows(a *cmdutil.App, rows inventory.AccountRows) error {
	accounts := []map[string]any{}
	var lines []string
	for _, account := range rows.Accounts {
		accounts = append(accounts, map[string]any{"name": account.Name, "limits": account.Limits})
		lines = append(lines, "account "+account.Row())
	}
	for _, share := range rows.Shares {
		lines = append(lines, "share "+share.String())
	}

	if a.JSON {
		return a.Print(map[string]any{"accounts": accounts, "shares": rows.Shares}, nil)
	}
	for _, line := range lines {
		if err := a.Printf("%s", line); err != nil {
			return err
		}
	}
	return nil
}
