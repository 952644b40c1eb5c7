package main

import (
	"context"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/deploy"
	"unibus.internal/cli/unibusctl/term"
)

func deployCommand(a *app) *cli.Command {
	return &cli.Command{
		Name: "deploy", Usage: "install on the nodes, over your own ssh and rsync",
		Description: "plan only shows the changes. The other commands do the same without --yes. A node is reached as its\n" +
			"row in the inventory says (ssh=USER@HOST), by root or by a user who may sudo without a password.\n" +
			"Only `deploy start` starts units, and it does not restart running ones.\n\n" +
			"   unibusctl deploy plan  --inventory nodes.env --secrets secrets --pki pki\n" +
			"   unibusctl deploy stage --inventory nodes.env --secrets secrets --pki pki --yes\n" +
			"   unibusctl deploy start --inventory nodes.env --yes",
		Subcommands: []*cli.Command{
			deployContentCommand(a, deploy.Plan, cli.Command{
				Name: "plan", Usage: "show what a stage would change on each node, as a diff",
				Description: "Exit code 0 whether something would change or not. Secrets are named, never shown.\n\n" +
					"   unibusctl deploy plan --inventory nodes.env --secrets secrets --pki pki",
			}),
			deployContentCommand(a, deploy.Stage, cli.Command{
				Name: "stage", Usage: "install the changed files on each node, with a backup",
				Description: "All nodes are looked at first, and everything is sent and compared before the first file is replaced\n" +
					"anywhere: a node out of reach, a full disk or a wrong configuration ends it with nothing done, and so do\n" +
					"secrets that the nodes do not know, and a CA that they have replaced.\n" +
					"After an interruption, repeat the command. Running services use the old files until they are restarted.\n\n" +
					"   unibusctl deploy stage --inventory nodes.env --secrets secrets --pki pki --yes",
			}),
			deployNodesCommand(a, deploy.Start, cli.Command{
				Name: "start", Usage: "start the staged nodes, now and at every boot",
				Description: "Running units are not restarted: a new program or setting needs a restart, one node at a time.\n\n" +
					"   unibusctl deploy start --inventory nodes.env --yes",
			}),
			deployNodesCommand(a, deploy.Status, cli.Command{
				Name: "status", Usage: "show each unit's state, and whether it needs a restart",
				Description: "Exit code 0 when every unit of every node runs, else 3. Whether they serve is for cluster status.\n\n" +
					"   unibusctl deploy status --inventory nodes.env",
			}),
			deployRollbackCommand(a),
		},
	}
}

func deployFlags(o *deploy.Options) []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{Name: "inventory", Required: true, TakesFile: true, Usage: "nodes.env", Destination: &o.Inventory},
		&cli.StringSliceFlag{
			Name: "node", Usage: "only this `NODE`; may be repeated (default: all)",
			Action: parseIntoList(&o.Only, parseString),
		},
		&cli.StringFlag{Name: "ssh-config", TakesFile: true, Usage: "`FILE` for ssh -F", Destination: &o.SSHConfig},
	}
}

// deployNodesCommand completes command with flags and an action that calls run. It is for deploy commands that act on files
// already installed on the nodes.
func deployNodesCommand(a *app, run func(context.Context, *term.Console, deploy.Options) error, command cli.Command) *cli.Command {
	var o deploy.Options
	command.Flags = deployFlags(&o)
	command.Action = func(c *cli.Context) error { return run(c.Context, &a.Console, o) }
	return &command
}

// deployContentCommand adds flags and an action to a deploy command that needs the files to install.
func deployContentCommand(
	a *app, run func(context.Context, *term.Console, deploy.Options, deploy.Sources) error, command cli.Command,
) *cli.Command {
	var o deploy.Options
	var content deploy.Sources
	command.Flags = append(deployFlags(&o),
		secretsFlag(&content.Secrets),
		&cli.StringFlag{Name: "pki", Required: true, Usage: "directory of pki init and pki issue", Destination: &content.PKI},
		&cli.StringFlag{
			Name:  "bin",
			Usage: "`DIR` of unibusctl, the services and nats-server for the nodes (default: beside this unibusctl, or the installed package)", Destination: &content.Bin,
		},
		&cli.StringFlag{
			Name: "units", Value: deploy.DefaultUnitsDir,
			Usage: "`DIR` of the units; without one, those of the installed package",
		})
	command.Action = func(c *cli.Context) error {
		if c.IsSet("units") {
			content.Units = c.String("units")
		}
		return run(c.Context, &a.Console, o, content)
	}
	return &command
}

func deployRollbackCommand(a *app) *cli.Command {
	var o deploy.Options
	var to string
	var uninstall bool
	return &cli.Command{
		Name: "rollback", Usage: "undo the last stage",
		Description: "If a stage was interrupted, its backup is restored first. A rollback makes a backup too, so a second\n" +
			"rollback undoes the first. Nothing is restarted. If the nodes differ in their last stage, name them.\n" +
			"If the last change was new certificates, name a backup. --to also undoes the stages after that backup.\n\n" +
			"   unibusctl deploy rollback --inventory nodes.env --node n1 --yes",
		Flags: append(deployFlags(&o),
			&cli.StringFlag{Name: "to", Usage: "as it was before the backup `ID` (default: the last)", Destination: &to},
			&cli.BoolFlag{Name: "uninstall", Usage: "also undo the first stage of a node that runs", Destination: &uninstall}),
		Action: func(c *cli.Context) error { return deploy.Rollback(c.Context, &a.Console, o, to, uninstall) },
	}
}
