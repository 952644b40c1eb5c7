package clustercmd

import (
	"context"
	"slices"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/target"
)

func DeployCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "deploy", Usage: "run individual installation steps over ssh",
		Description: "Copies files to the nodes and starts their services, one step at a time. Normally,\n" +
			"`unibusctl cluster init` and `unibusctl cluster apply` run these steps for you. Use them directly for a\n" +
			"manual installation, or while the cluster is down.\n\n" +
			"Nothing changes unless you add --yes. Only `unibusctl deploy start` starts services, and it doesn't\n" +
			"restart those already running.\n\n" +
			"You need ssh access as root or with passwordless sudo. To see which logins are used, run\n" +
			"`unibusctl cluster login`.\n\n" +
			"   unibusctl deploy plan\n" +
			"   unibusctl deploy stage --yes\n" +
			"   unibusctl deploy start --yes",
		Subcommands: []*cli.Command{
			deployContentCommand(a, deploy.Plan, cli.Command{
				Name: "plan", Usage: "show a diff of the files that would change on each node",
				Description: "Previews what `unibusctl deploy stage` would install. Files that contain secrets are listed without their\n" +
					"contents. Exits with code 0 whether or not there are changes.\n\n" +
					"   unibusctl deploy plan",
			}),
			deployContentCommand(a, deploy.Stage, cli.Command{
				Name: "stage", Usage: "install changed files on each node, backing up the old ones",
				Description: "Installs binaries and configuration without restarting anything. Running services use the old files until\n" +
					"you restart them. If the command is interrupted, run it again.\n\n" +
					"All files are uploaded and checked on every node before any are replaced. Nothing is installed if a node\n" +
					"is unreachable, a disk is full, the configuration is invalid, or the binaries can't read the stored data.\n" +
					"The command also stops if your secrets or CAs don't match the nodes', or if your files would undo a\n" +
					"change made from another copy of the cluster directory.\n\n" +
					"   unibusctl deploy stage --yes",
			}),
			deployNodesCommand(a, deploy.Start, cli.Command{
				Name: "start", Usage: "start the installed services and enable them at boot",
				Description: "Starts the unibus services on each node and enables them at boot. Run this after\n" +
					"`unibusctl deploy stage`. Without --yes, the command only shows the plan. When it starts all nodes, it\n" +
					"waits up to a minute for the nodes to be ready.\n\n" +
					"Services that are already running aren't restarted. To pick up new binaries or settings, restart them one\n" +
					"node at a time.\n\n" +
					"Once a new cluster has formed, the command updates the nodes' routes and reloads the servers, so that two\n" +
					"nodes that lose their disks wait for the third. It won't start two such nodes, because the newest streams\n" +
					"could still be lost. Use `unibusctl cluster replace` for that.\n\n" +
					"   unibusctl deploy start --yes",
			}),
			deployNodesCommand(a, showUnits, cli.Command{
				Name: "status", Usage: "show which services are running or need a restart",
				Description: "Shows the state of the unibus systemd units on each node. Exits with code 0 if all are running, and 3\n" +
					"otherwise. To check whether the nodes are serving clients, use `unibusctl status`.\n\n" +
					"   unibusctl deploy status",
			}),
			deployRollbackCommand(a),
		},
	}
}

func onlyNodesFlag(f *cmdutil.ClusterFiles) cli.Flag {
	return &cli.StringSliceFlag{
		Name: "node", Usage: "act only on `NODE`; may be repeated (default: all)",
		Action: cmdutil.ParseIntoList(&f.Only, cmdutil.ParseString),
	}
}

func showUnits(ctx context.Context, c dialog.Console, o deploy.Options, _ deploy.Sources) error {
	return deploy.Status(ctx, c, o)
}

// deployNodesCommand completes command with flags and an action that calls run. It is for deploy commands that act on files
// already installed on the nodes.
func deployNodesCommand(
	a *cmdutil.App, run func(context.Context, dialog.Console, deploy.Options, deploy.Sources) error, command cli.Command,
) *cli.Command {
	var f cmdutil.ClusterFiles
	command.Flags = []cli.Flag{cmdutil.InventoryFlag(&f.Inventory), onlyNodesFlag(&f), f.SSHFlag()}
	command.Action = func(c *cli.Context) error {
		if err := f.Resolve(a, target.Deployed); err != nil {
			return err
		}
		return run(c.Context, &a.Console, f.Options, f.Sources)
	}
	return &command
}

// deployContentCommand adds flags and an action to a deploy command that needs the files to install.
func deployContentCommand(
	a *cmdutil.App, run func(context.Context, dialog.Console, deploy.Options, deploy.Sources) error, command cli.Command,
) *cli.Command {
	var f cmdutil.ClusterFiles
	command.Flags = slices.Concat(f.Flags(), f.ProgramFlags(), []cli.Flag{onlyNodesFlag(&f), overwriteFlag(&f.Overwrite)})
	command.Action = func(c *cli.Context) error {
		if err := f.Resolve(a, target.Deployed); err != nil {
			return err
		}
		return run(c.Context, &a.Console, f.Options, f.Sources)
	}
	return &command
}

func deployRollbackCommand(a *cmdutil.App) *cli.Command {
	var f cmdutil.ClusterFiles
	var to string
	var uninstall bool
	return &cli.Command{
		Name: "rollback", Usage: "put back the files that the last deployment replaced",
		Description: "Undoes the last deployment by restoring the nodes' previous files, which every deployment backs up. If a " +
			"deployment stopped partway, the command starts by undoing its partial changes. Nothing is restarted. Running the\n" +
			"command a second time undoes the rollback.\n\n" +
			"If the nodes were last changed by different deployments, use --node to choose which nodes to roll back.\n\n" +
			"To roll back an earlier deployment and all the ones after it, pass that deployment's backup to --to. You must use --to\n" +
			"if the last change installed new certificates.\n\n" +
			"   unibusctl deploy rollback --node n1 --yes",
		Flags: append(f.Flags(),
			onlyNodesFlag(&f),
			&cli.StringFlag{Name: "to", Usage: "restore the files saved in backup `ID` (default: the last)", Destination: &to},
			&cli.BoolFlag{
				Name:        "uninstall",
				Usage:       "allow undoing a running node's initial installation, or removing an account that has streams",
				Destination: &uninstall,
			}),
		Action: func(c *cli.Context) error {
			if err := f.Resolve(a, target.Deployed); err != nil {
				return err
			}
			return deploy.Rollback(c.Context, &a.Console, f.Options, to, uninstall)
		},
	}
}
