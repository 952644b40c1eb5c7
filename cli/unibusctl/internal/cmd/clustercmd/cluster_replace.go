package clustercmd

import (
	"context"
	"fmt"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/install"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/survivor"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/wording"
)

func clusterReplaceCommand(a *cmdutil.App) *cli.Command {
	var o ApplyOptions
	var lost string
	var given inventory.Node
	var second survivor.Successor
	var acceptsLosses bool
	flags := []cli.Flag{
		&cli.StringFlag{
			Name: "name", Usage: "`NAME` of the new node; default: the old node's name", Action: cmdutil.ParseInto(&given.Name, cmdutil.ParseNode),
		},
		&cli.StringFlag{
			Name:   "public",
			Usage:  "`ADDRESS` at which clients reach the new node; default: the address of HOST",
			Action: cmdutil.ParseInto(&given.Public, parseNodeAddress),
		},
		&cli.StringFlag{
			Name: "private", Usage: "`ADDRESS` at which the other nodes reach the new node; default: its address on their network",
			Action: cmdutil.ParseInto(&given.Private, parseNodeAddress),
		},
		&cli.BoolFlag{Name: "move", Usage: "move a running NODE, stopping it once the new host is prepared", Destination: &o.MovesRunningNode},
		&cli.BoolFlag{
			Name:        "discard-last-copies",
			Usage:       "with --yes or --move: continue even though the streams listed in the plan will be lost or emptied",
			Destination: &o.DiscardsLastCopies,
		},
		acceptCorruptSourcesFlag(&o.AcceptsCorruptSources),
		&cli.BoolFlag{
			Name:        "accept-losses",
			Usage:       "with two nodes: finish even though the final check finds that streams have lost messages",
			Destination: &acceptsLosses,
		},
		term.DryRunFlag(&o.DryRun),
		&cli.BoolFlag{
			Name:        "programs",
			Usage:       "also install this release's binaries, or those in --bin, on all nodes; with two nodes, only on the new ones",
			Destination: &o.InstallsPrograms,
		},
		overwriteFlag(&o.Overwrite),
		cmdutil.SkipChecksFlag(&o.SkipsChecks),
	}
	return &cli.Command{
		Name: "replace", ArgsUsage: "NODE HOST [NODE] [HOST]", Usage: "replace failed nodes, or move a node to another host",
		Description: "Installs a replacement for NODE on HOST, an ssh login in the form [USER@]HOST. The new host can reuse the\n" +
			"old address. It gets the same binaries as the other nodes, and copies their data while they keep serving.\n\n" +
			"The other nodes must be healthy. The old node must be off and stay off, unless you use --move to move a\n" +
			"running node. The plan lists any streams that exist only on NODE, because they will be lost.\n\n" +
			"If two nodes or their disks are lost, name both. The new hosts must have the old addresses, and you must\n" +
			"run the release that the third node has. The command stops that node, which empties its memory streams,\n" +
			"and makes a copy of its data. It then starts all three, and checks that they have every file stream that\n" +
			"the third node had.\n\n" +
			"If the command is interrupted, run it again.\n\n" +
			"   unibusctl cluster replace n3 root@host4\n" +
			"   unibusctl cluster replace n3 root@host4 --name n4\n" +
			"   unibusctl cluster replace n3 root@host4 --move\n" +
			"   unibusctl cluster replace n1 root@host1 n2 root@host2",
		Flags: append(flags, append(o.Flags(), o.ProgramFlags()...)...),
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&lost, cmdutil.ParseNode), cmdutil.StringArg(&given.SSH),
			cmdutil.ParseInto(&second.Node, cmdutil.ParseNode), cmdutil.StringArg(&second.Login)),
		Action: func(c *cli.Context) error {
			switch {
			case second.Node == "" && acceptsLosses:
				return clierr.Usagef("--accept-losses applies only when two nodes are replaced")
			case second.Node == "":
				return runClusterReplace(c.Context, a, o, lost, given)
			case second.Login == "":
				return clierr.MissingError("HOST")
			case given.Name != "" || given.Public != "" || given.Private != "" || o.MovesRunningNode:
				return clierr.Usagef("--name, --public, --private and --move can't be used when two nodes are replaced")
			}
			return runClusterReplaceTwo(c.Context, a, o, [2]survivor.Successor{{Node: lost, Login: given.SSH}, second}, acceptsLosses)
		},
	}
}

func parseNodeAddress(s string) (string, error) {
	if err := inventory.CheckHost(s); err != nil {
		return "", bus.E(bus.Invalid, "node address %s %w", wording.Quote(s), err)
	}
	return s, nil
}

// resolveForReplace finds the cluster's directory, and rejects a cluster on one machine.
func (o *ApplyOptions) resolveForReplace(a *cmdutil.App) error {
	if err := o.Resolve(a, target.Deployed); err != nil {
		return err
	}
	if local.IsInventory(o.Inventory) {
		return bus.E(bus.Conflict, "directory %s contains a cluster on one machine, and this command can't replace the nodes "+
			"of such a cluster", o.Dir()).
			WithHint("to move the cluster to three hosts, see: unibusctl local grow --help")
	}
	return nil
}

// runClusterReplaceTwo implements `cluster replace` for two lost nodes.
func runClusterReplaceTwo(ctx context.Context, a *cmdutil.App, o ApplyOptions, successors [2]survivor.Successor, acceptsLosses bool) error {
	if err := o.resolveForReplace(a); err != nil {
		return err
	}
	options, _, err := o.RolloutOptions(a)
	if err != nil {
		return err
	}

	// The new nodes get the operator's binaries. One node alone isn't trusted to supply them.
	return survivor.Replace(ctx, &a.Console, survivor.Options{
		Successors: successors, Cluster: options.Options, Files: o.Options, Sources: o.Sources,
		DryRun: o.DryRun, SkipsChecks: o.SkipsChecks, AllowsOtherPrograms: o.InstallsPrograms, AcceptsLosses: acceptsLosses,

		// Without --yes, the operator sees the memory streams before confirming, so no extra flag is needed.
		EmptiesMemoryStreams: o.DiscardsLastCopies || !a.Yes,
	})
}

// runClusterReplace implements `cluster replace` for one node. It replaces the node called lostName with a new host in
// a draft of the inventory, and applies that draft. requested has the new host's ssh login, and any name or addresses
// from the flags.
func runClusterReplace(ctx context.Context, a *cmdutil.App, o ApplyOptions, lostName string, requested inventory.Node) (err error) {
	if err := o.resolveForReplace(a); err != nil {
		return err
	}

	if o.Draft, err = inventory.Open(o.Inventory); err != nil {
		return err
	}
	inv, err := o.Draft.Parse()
	if err != nil {
		return err
	}

	// Build the inventory entry for the new node, the successor.
	lostNode, successor, err := install.FindSuccessor(ctx, &a.Console, remote.Access{SSHConfig: o.SSHConfig}, inv, lostName, requested)
	if err != nil {
		return err
	}

	// Overwrite one entry of the draft with the successor. Normally that is the lost node's entry. But an interrupted
	// run or the operator may have replaced it already, and then it is the entry that has the new host.
	for _, entry := range inv.Nodes {
		if entry.Name != lostName && entry.SSHHost() != successor.SSHHost() {
			continue
		}
		if err := o.Draft.ReplaceNode(entry, successor); err != nil {
			return err
		}
	}

	// Apply the draft as `cluster apply` would, but with a question that fits the replacement.
	o.Lost = lostNode
	o.Successor = successor.Name
	if o.MovesRunningNode {
		o.Question = fmt.Sprintf("move node %s to host %s? The node must never be started on the old host again", lostName, successor.SSHHost())
	} else {
		// Without --yes, the operator sees the streams that will be lost before confirming, so no extra flag is needed.
		o.DiscardsLastCopies = o.DiscardsLastCopies || !a.Yes
		o.Question = fmt.Sprintf("replace node %s? Confirm that the old machine stays off, or that its disk is erased", lostName)
	}

	if err := ApplyCluster(ctx, a, o); err != nil || o.DryRun {
		return err
	}
	a.Infof("The replacement is finished: node %s runs on host %s. To check the cluster: unibusctl status", successor.Name, successor.SSHHost())
	return nil
}
