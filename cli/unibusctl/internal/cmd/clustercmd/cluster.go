package clustercmd

import (
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/gate"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/resync"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/cli/unibusctl/internal/term"
)

// ClusterCommand returns `unibusctl cluster`. The subcommands that it takes are defined in other packages.
func ClusterCommand(a *cmdutil.App, status, check, wait, initCommand, convert *cli.Command) *cli.Command {
	return &cli.Command{
		Name: "cluster", Usage: "install, change, check and repair the nodes",
		Subcommands: []*cli.Command{
			status,
			initCommand,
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
			convert,
			clusterGateCommand(a),
			clusterRolloutCommand(a),
		},
	}
}

func clusterReloadCommand(a *cmdutil.App) *cli.Command {
	var sysSeed string
	var only []string
	var dryRun, ignoresIncomplete bool
	return &cli.Command{
		Name: "reload", Usage: "reload the NATS servers' configuration, one at a time",
		Description: "Tells each NATS server to reload the configuration already on its disk. To install a changed " +
			"configuration, use `unibusctl cluster apply` instead.\n\n" +
			"Clients normally stay connected. They have to reconnect if you changed the server_tags setting, or an nkey in " +
			"accounts.conf. Before moving to the next server, the command waits until the configuration is loaded, all nodes are " +
			"ready and the clients are back.\n\n" +
			"The command stops at the first failure. To resume, list the remaining nodes with --node.\n\n" +
			"   unibusctl cluster reload --sys-seed secrets/sys.nk\n" +
			"   unibusctl cluster reload --node n2 --node n3 --yes",
		Flags: []cli.Flag{
			cmdutil.SysSeedFlag(&sysSeed),
			&cli.StringSliceFlag{
				Name: "node", Usage: "reload only `NODE`, in the order given (repeat); default: all nodes, sorted by name",
				Action: cmdutil.ParseIntoList(&only, cmdutil.ParseString),
			},
			cmdutil.IgnoreIncompleteFlag(&ignoresIncomplete),
			term.DryRunFlag(&dryRun),
		},
		Action: func(c *cli.Context) error {
			reach, err := cmdutil.EndpointsWithSysSeed(a, sysSeed)
			if err != nil {
				return err
			}
			ctx, cancel := a.WithTimeout(c.Context, 5*time.Minute)
			defer cancel()
			o := rollout.Options{Endpoints: reach, Live: a.OpenLiveAt, Log: cmdutil.NewAuditLog(a, reach), IgnoresIncomplete: ignoresIncomplete}
			return rollout.Reload(ctx, &a.Console, o, only, dryRun)
		},
	}
}

// RolloutOptions holds the flags of `cluster gate`, `cluster rollout` and `cluster refill`.
type rolloutOptions struct {
	gate.Options
	resync.Choices
	log     *operation.Log
	sysSeed string
}

func (o *rolloutOptions) forRepair() resync.Options {
	return resync.Options{Options: o.Options, Log: o.log, Choices: o.Choices}
}

func gateFlags(o *rolloutOptions) []cli.Flag {
	return []cli.Flag{
		cmdutil.InventoryFlag(&o.Inventory),
		cmdutil.SysSeedFlag(&o.sysSeed),
		cmdutil.SSHConfigFlag(&o.Access),
		cmdutil.IgnoreIncompleteFlag(&o.IgnoresIncomplete),
	}
}

// resolve finds the cluster, and fills in the inventory path, the local cluster's directory and the audit log.
func (o *rolloutOptions) resolve(a *cmdutil.App, scope target.Scope) error {
	cluster, err := a.FindCluster(target.Request{Inventory: o.Inventory, LocalDir: o.Access.Local, Scope: scope})
	if err != nil {
		return err
	}

	o.Inventory = cluster.Inventory
	o.Access.Local = cluster.LocalDir
	switch {
	case cluster.Parsed == nil: // no valid inventory, which the command reports later
	case a.Settings.OpsSeed == "": // use the keys next to the inventory
		o.log = cmdutil.NewAuditLog(a, cluster.Reach(cluster.Parsed))
	default:
		o.log = cmdutil.NewAuditLog(a, a.Endpoints().ForInventory(cluster.Parsed))
	}
	return nil
}

// applySettings completes the rollout's options from the global settings. It returns a usage error unless the operator
// has both keys that a rollout needs: the operator key (ops.nk) and the system account key (sys.nk).
func (o *rolloutOptions) applySettings(a *cmdutil.App) (err error) {
	if a.Settings.OpsSeed == "" {
		return &clierr.UsageError{
			Problem: "this command needs the ops seed (the operator key, ops.nk) to test writes to every stream: set --ops-seed " +
				"FILE or UNIBUS_OPS_SEED",
			Next: "unibusctl env",
		}
	}

	o.GateTimeout = a.Timeout // --timeout limits each wait for the cluster to be healthy
	o.Live = a.OpenLiveAt     // the function that connects to the store of users and permissions

	// Get the cluster's addresses and key paths. If that succeeds, also make sure that the system account key exists.
	if o.Endpoints, err = cmdutil.EndpointsWithSysSeed(a, o.sysSeed); err == nil && !localfile.Exists(o.Endpoints.SysSeed) {
		err = &clierr.UsageError{
			Problem: "this command needs the system account key (sys.nk) to query the NATS servers: set --sys-seed FILE or UNIBUS_SYS_SEED",
			Next:    "unibusctl env",
		}
	}
	return err
}

func clusterRolloutCommand(a *cmdutil.App) *cli.Command {
	subcommand := func(name, usage, description string) *cli.Command {
		var o rolloutOptions
		var from string
		return &cli.Command{
			Name: name, Usage: usage,
			Description: description + "\n\n   unibusctl cluster rollout " + name + " --inventory nodes.env --yes",
			Flags: append(gateFlags(&o),
				&cli.StringFlag{Name: "from", Usage: "resume from `NODE`, skipping the nodes before it", Destination: &from}),
			Action: func(c *cli.Context) error {
				if err := o.resolve(a, target.Deployed); err != nil {
					return err
				}
				if err := o.applySettings(a); err != nil {
					return err
				}
				return rollout.Run(c.Context, &a.Console, name, rollout.Options{Options: o.Options, Log: o.log, From: from})
			},
		}
	}

	return &cli.Command{
		Name: "rollout", Usage: "do a rolling restart or reload, or finish an upgrade",
		Description: "Restarts or reloads the nodes one at a time over ssh, in the order listed in nodes.env. A node is only\n" +
			"restarted or reloaded if all the others are healthy. The rollout stops if the cluster doesn't become\n" +
			"healthy again afterwards. Without --yes, it only shows the plan.\n\n" +
			"To change settings or install a new release, use `unibusctl cluster apply`, which reloads or restarts the\n" +
			"nodes as needed.\n\n" +
			"   unibusctl cluster rollout restart --yes\n" +
			"   unibusctl cluster rollout finish --yes",
		Subcommands: []*cli.Command{
			subcommand("restart", "restart all unibus services, one node at a time",
				"Restarts each node over ssh, and waits for the cluster to be healthy before moving on. Without --yes, it\n"+
					"only shows the plan.\n\n"+
					"If the restart fails partway, the error tells you which node to resume from. Fix the problem, then run\n"+
					"the command again with --from NODE."),
			subcommand("upgrade", "restart the services whose files have changed",
				"Restarts each service whose binary, environment or server configuration has changed since it started, one\n"+
					"node at a time. Without --yes, it only shows the plan.\n\n"+
					"If the command is interrupted, run it again to continue."),
			subcommand("reload", "reload configuration and certificates on every node",
				"Reloads the nodes one at a time, skipping any configuration that is already loaded. Without --yes, it "+
					"only shows the plan.\n\n"+
					"Clients normally stay connected. They have to reconnect if you changed the server_tags setting, or an nkey in "+
					"accounts.conf."),
			clusterFinishCommand(a),
		},
	}
}

func clusterForgetCommand(a *cmdutil.App) *cli.Command {
	var node, sysSeed string
	return &cli.Command{
		Name: "forget", ArgsUsage: "NODE", Usage: "remove a dead node from the cluster",
		Description: "Removes a permanently failed node from the cluster. Until the node is removed, commands that revoke access keep " +
			"waiting for it to confirm each revocation. Only use this command if you are sure that the node is off. If it is still " +
			"running, revoked clients may stay connected\n" +
			"to it.\n\n" +
			"With two nodes left, one more failure stops the cluster, so add a replacement soon. The new node can\n" +
			"reuse the old name, but its store directory must be EMPTY.\n\n" +
			"   unibusctl cluster forget n3 --sys-seed secrets/sys.nk",
		Flags:  []cli.Flag{cmdutil.SysSeedFlag(&sysSeed)},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&node, cmdutil.ParseNode)),
		Action: func(c *cli.Context) error {
			reach, err := cmdutil.EndpointsWithSysSeed(a, sysSeed)
			if err != nil {
				return err
			}
			return rollout.RemoveNode(c.Context, &a.Console, reach, cmdutil.NewAuditLog(a, reach), node)
		},
	}
}
