package opscmd

import (
	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
	"unibus.internal/cli/unibusctl/internal/ops/target"
)

func clusterAcceptDiskCommand(a *cmdutil.App) *cli.Command {
	var o rolloutOptions
	var node string
	return &cli.Command{
		Name: "accept-disk", ArgsUsage: "NODE", Usage: "start a node whose disk is missing or was exchanged",
		Description: "A node whose store was on a mount of its own does not start without that mount. Mount it, and the node\n" +
			"starts by itself, also with a new disk. A node whose store is exchanged while it runs kills its\n" +
			"server, and keeps it stopped. This command shows what has happened and which streams may be harmed.\n" +
			"After a confirmation, the server starts on the files that it finds now. No file is moved or deleted.\n\n" +
			"   unibusctl cluster accept-disk n2",
		Flags:  nodeAccessFlags(&o),
		Before: cmdutil.ParseArgs(cmdutil.StringArg(&node)),
		Action: func(c *cli.Context) error {
			if err := o.resolve(a, target.AnyCluster); err != nil {
				return err
			}
			return rollout.AcceptDisk(c.Context, &a.Console, node, o.Options)
		},
	}
}
