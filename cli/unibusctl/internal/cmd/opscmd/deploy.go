package opscmd

import (
	"context"
	"slices"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/cli/unibusctl/internal/term"
)

func DeployCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "deploy", Usage: "install on the nodes, over your own ssh",
		Description: "These are the single steps of `cluster init` and `cluster apply`, and also work while the cluster is down.\n" +
			"plan only shows the changes. The other commands do the same without --yes. A node is reached as\n" +
			"`cluster login` shows, by root or by a user who may sudo without a password.\n" +
			"Only `deploy start` starts units, and it does not restart running ones.\n\n" +
			"   unibusctl deploy plan\n" +
			"   unibusctl deploy stage --yes\n" +
			"   unibusctl deploy start --yes",
		Subcommands: []*cli.Command{
			deployContentCommand(a, deploy.Plan, cli.Command{
				Name: "plan", Usage: "show what a stage would change on each node, as a diff",
				Description: "Exit code 0 whether something would change or not. Secrets are named, never shown.\n\n" +
					"   unibusctl deploy plan",
			}),
			deployContentCommand(a, deploy.Stage, cli.Command{
				Name: "stage", Usage: "install the changed files on each node, with a backup",
				Description: "All nodes are looked at first, and everything is sent and compared before the first file is replaced\n" +
					"anywhere: a node out of reach, a full disk or a wrong configuration ends it with nothing done, and so do\n" +
					"secrets that the nodes do not know, a CA that they have replaced, programs that cannot read the data,\n" +
					"and files that would undo a change which this directory has not seen.\n" +
					"After an interruption, repeat the command. Running services use the old files until they are restarted.\n\n" +
					"   unibusctl deploy stage --yes",
			}),
			deployNodesCommand(a, deploy.Start, cli.Command{
				Name: "start", Usage: "start the staged nodes, now and at every boot",
				Description: "Running units are not restarted: a new program or setting needs a restart, one node at a time.\n" +
					"Without --node it waits up to a minute until the nodes are ready.\n\n" +
					"   unibusctl deploy start --yes",
			}),
			deployNodesCommand(a, deploy.Status, cli.Command{
				Name: "status", Usage: "show each unit's state, and whether it needs a restart",
				Description: "Exit code 0 when every unit of every node runs, else 3. Whether they serve is for cluster status.\n\n" +
					"   unibusctl deploy status",
			}),
			deployRollbackCommand(a),
		},
	}
}

func onlyNodesFlag(f *clusterFiles) cli.Flag {
	return &cli.StringSliceFlag{
		Name: "node", Usage: "only this `NODE`; may be repeated (default: all)",
		Action: cmdutil.ParseIntoList(&f.Only, cmdutil.ParseString),
	}
}

// deployNodesCommand completes command with flags and an action that calls run. It is for deploy commands that act on files
// already installed on the nodes.
func deployNodesCommand(a *cmdutil.App, run func(context.Context, *term.Console, deploy.Options) error, command cli.Command) *cli.Command {
	var f clusterFiles
	command.Flags = []cli.Flag{cmdutil.InventoryFlag(&f.Inventory), onlyNodesFlag(&f), f.sshFlag()}
	command.Action = func(c *cli.Context) error {
		if err := f.resolve(a, target.Deployed); err != nil {
			return err
		}
		return run(c.Context, &a.Console, f.Options)
	}
	return &command
}

// deployContentCommand adds flags and an action to a deploy command that needs the files to install.
func deployContentCommand(
	a *cmdutil.App, run func(context.Context, *term.Console, deploy.Options, deploy.Sources) error, command cli.Command,
) *cli.Command {
	var f clusterFiles
	command.Flags = slices.Concat(f.flags(), f.programFlags(), []cli.Flag{onlyNodesFlag(&f), overwriteFlag(&f.Overwrite)})
	command.Action = func(c *cli.Context) error {
		if err := f.resolve(a, target.Deployed); err != nil {
			return err
		}
		return run(c.Context, &a.Console, f.Options, f.Sources)
	}
	return &command
}

func deployRollbackCommand(a *cmdutil.App) *cli.Command {
	var f clusterFiles
	var to string
	var uninstall bool
	return &cli.Command{
		Name: "rollback", Usage: "undo the last stage",
		Description: "If a stage was interrupted, its backup is restored first. A rollback makes a backup too, so a second\n" +
			"rollback undoes the first. Nothing is restarted. If the nodes differ in their last stage, name them.\n" +
			"If the last change was new certificates, name a backup. --to also undoes the stages after that backup.\n\n" +
			"   unibusctl deploy rollback --node n1 --yes",
		Flags: append(f.flags(),
			onlyNodesFlag(&f),
			&cli.StringFlag{Name: "to", Usage: "as it was before the backup `ID` (default: the last)", Destination: &to},
			&cli.BoolFlag{Name: "uninstall", Usage: "also undo the first stage of a node that runs", Destination: &uninstall}),
		Action: func(c *cli.Context) error {
			if err := f.resolve(a, target.Deployed); err != nil {
				return err
			}
			return deploy.Rollback(c.Context, &a.Console, f.Options, to, uninstall)
		},
	}
}
