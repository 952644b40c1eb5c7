package opscmd

import (
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/cli/unibusctl/internal/term"
)

// ClusterCommand returns the command cluster. The subcommands that only watch come from another group.
func ClusterCommand(a *cmdutil.App, status, check, wait *cli.Command) *cli.Command {
	return &cli.Command{
		Name: "cluster", Usage: "install, change, check and repair the nodes",
		Subcommands: []*cli.Command{
			status,
			clusterInitCommand(a),
			clusterApplyCommand(a),
			clusterFetchCommand(a),
			clusterLoginCommand(a),
			clusterReplaceCommand(a),
			check,
			wait,
			clusterLogsCommand(a),
			clusterReloadCommand(a),
			clusterBalanceCommand(a),
			clusterForgetCommand(a),
			clusterRefillCommand(a), clusterRecoverCommand(a),
			clusterReplicasCommand(a),
			clusterRepairCommand(a),
			clusterAcceptCommand(a),
			clusterAcceptDiskCommand(a),
			clusterConvertCommand(a),
			clusterGateCommand(a),
			clusterRolloutCommand(a),
		},
	}
}

func clusterReloadCommand(a *cmdutil.App) *cli.Command {
	var sysSeed string
	var only []string
	var dryRun bool
	return &cli.Command{
		Name: "reload", Usage: "reload the NATS servers' configuration, one at a time",
		Description: "It installs no file: to change the configuration, use cluster apply.\n" +
			"After a change of a key in accounts.conf or of a server tag, a reload closes the user connections of\n" +
			"that server; the clients reconnect. Before the next server, the command waits until the server has\n" +
			"applied its configuration, every node is ready, and the clients are back. It stops at the first\n" +
			"server that fails. Continue with --node and the remaining nodes.\n\n" +
			"   unibusctl cluster reload --sys-seed secrets/sys.nk\n   unibusctl cluster reload --node n2 --node n3 --yes",
		Flags: []cli.Flag{
			cmdutil.SysSeedFlag(&sysSeed),
			&cli.StringSliceFlag{
				Name: "node", Usage: "only `NODE` (repeat), in that order; default: all, by name",
				Action: cmdutil.ParseIntoList(&only, cmdutil.ParseString),
			},
			term.DryRunFlag(&dryRun),
		},
		Action: func(c *cli.Context) error {
			reach, err := cmdutil.EndpointsWithSysSeed(a, sysSeed)
			if err != nil {
				return err
			}
			ctx, cancel := a.WithTimeout(c.Context, 5*time.Minute)
			defer cancel()
			return rollout.Reload(ctx, &a.Console, rollout.Options{Endpoints: reach, Live: a.OpenLiveAt, Log: newAuditLog(a, reach)}, only, dryRun)
		},
	}
}

// rolloutOptions holds the flags of `cluster gate`, `cluster rollout` and `cluster refill`.
type rolloutOptions struct {
	rollout.Options
	sysSeed string
}

func gateFlags(o *rolloutOptions) []cli.Flag {
	return []cli.Flag{
		cmdutil.InventoryFlag(&o.Inventory),
		cmdutil.SysSeedFlag(&o.sysSeed),
		cmdutil.SSHConfigFlag(&o.Access),
		ignoreIncompleteFlag(&o.IgnoresIncomplete),
	}
}

func ignoreIncompleteFlag(to *bool) cli.Flag {
	return &cli.BoolFlag{
		Name:  rollout.IgnoreIncompleteFlag,
		Usage: "continue even if one node has the only complete copy of a stream; consumers may skip messages", Destination: to,
	}
}

// resolve finds the cluster, and fills in how its nodes and its audit log are reached.
func (o *rolloutOptions) resolve(a *cmdutil.App, scope target.Scope) error {
	c, err := a.FindCluster(target.Request{Files: target.Files{Inventory: o.Inventory, LocalDir: o.Access.Local}, Scope: scope})
	if err != nil {
		return err
	}
	o.Inventory = c.Inventory
	o.Access.Local = c.LocalDir
	switch {
	case c.Parsed == nil:
	case a.Settings.OpsSeed == "":
		o.Log = newAuditLog(a, c.Reach(c.Parsed))
	default:
		o.Log = newAuditLog(a, a.Endpoints().ForInventory(c.Parsed))
	}
	return nil
}

// applySettings fills in the options that come from global settings. It requires the ops and sys seeds.
func (o *rolloutOptions) applySettings(a *cmdutil.App) (err error) {
	if a.Settings.OpsSeed == "" {
		return &term.UsageError{
			Problem: "the health checks write to every stream, which needs the ops seed: set --ops-seed FILE or UNIBUS_OPS_SEED",
			Next:    "unibusctl env",
		}
	}
	o.GateTimeout = a.Timeout
	o.Live = a.OpenLiveAt
	if o.Endpoints, err = cmdutil.EndpointsWithSysSeed(a, o.sysSeed); err == nil && !term.Exists(o.Endpoints.SysSeed) {
		err = &term.UsageError{
			Problem: "only the sys key may ask the servers for their state: set --sys-seed FILE or UNIBUS_SYS_SEED",
			Next:    "unibusctl env",
		}
	}
	return err
}

func clusterRolloutCommand(a *cmdutil.App) *cli.Command {
	verb := func(name, usage, description string) *cli.Command {
		var o rolloutOptions
		return &cli.Command{
			Name: name, Usage: usage,
			Description: description + "\n\n   unibusctl cluster rollout " + name + " --inventory nodes.env --yes",
			Flags: append(gateFlags(&o),
				&cli.StringFlag{Name: "from", Usage: "continue with this `NODE`; skip those before it", Destination: &o.From}),
			Action: func(c *cli.Context) error {
				if err := o.resolve(a, target.Deployed); err != nil {
					return err
				}
				if err := o.applySettings(a); err != nil {
					return err
				}
				return rollout.Run(c.Context, &a.Console, name, o.Options)
			},
		}
	}
	return &cli.Command{
		Name: "rollout", Usage: "restart or reload node by node; finish an upgrade",
		Description: "For a change or an upgrade, cluster apply chooses between reload and restart for you. A rollout takes the\n" +
			"nodes in the order of the inventory. Before each node all others must be healthy, and after it all nodes;\n" +
			"otherwise it stops there. Without --yes it only shows the plan. It uses your own ssh.\n\n" +
			"   unibusctl cluster rollout restart --yes\n   unibusctl cluster rollout finish --yes",
		Subcommands: []*cli.Command{
			verb("restart", "restart every unit of every node", "After a failure, continue with --from NODE; the error names the node."),
			verb("upgrade", "restart the services whose files have changed",
				"Restarts a unit if its program, environment or server configuration was replaced since it started.\n"+
					"Repeat the same command to continue."),
			verb("reload", "reload configuration and certificates on every node",
				"A changed key in accounts.conf, or server tag, disconnects the users of that server; they come back. A\n"+
					"configuration that runs already is not loaded again."),
			clusterFinishCommand(a),
		},
	}
}

func clusterForgetCommand(a *cmdutil.App) *cli.Command {
	var node, sysSeed string
	return &cli.Command{
		Name: "forget", ArgsUsage: "NODE", Usage: "remove a dead node from the cluster",
		Description: "The servers remove the node from the cluster, and changes that take access away are then confirmed\n" +
			"without it. If the node still runs, clients may stay connected to it: forget a node only if it is\n" +
			"certainly off. With two nodes left, the loss of one more stops the bus. Add a node, with this name\n" +
			"or another, that has an EMPTY store directory.\n\n" +
			"   unibusctl cluster forget n3 --sys-seed secrets/sys.nk",
		Flags:  []cli.Flag{cmdutil.SysSeedFlag(&sysSeed)},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&node, parseNode)),
		Action: func(c *cli.Context) error {
			reach, err := cmdutil.EndpointsWithSysSeed(a, sysSeed)
			if err != nil {
				return err
			}
			return rollout.RemoveNode(c.Context, &a.Console, reach, newAuditLog(a, reach), node)
		},
	}
}

func parseNode(s string) (string, error) {
	if !inventory.IsName(s) {
		return "", bus.E(bus.Invalid, "%s is not a valid name of a node", term.Quote(s))
	}
	return s, nil
}
