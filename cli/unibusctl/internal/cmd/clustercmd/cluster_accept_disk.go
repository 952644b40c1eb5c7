package clustercmd

import (
	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/resync"
	"unibus.internal/cli/unibusctl/internal/ops/target"
)

func clusterAcceptDiskCommand(a *cmdutil.App) *cli.Command {
	var o rolloutOptions
	var node string
	return &cli.Command{
		Name: "accept-disk", ArgsUsage: "NODE", Usage: "let a node start after its data disk was removed or swapped",
		Description: "Starts a node that unibus is keeping stopped because its data disk is missing or was swapped.\n\n" +
			"To protect your data, a node won't start if its separate data disk isn't mounted. Usually you only need to mount the disk, " +
			"or a new one, and the node starts automatically. If the JetStream store directory is swapped while the node is running, " +
			"unibus also kills the node's NATS server and keeps it stopped.\n\n" +
			"Use this command to start the node anyway, with the files that are there now. It shows what happened and\n" +
			"which streams may be affected, then asks for confirmation. No files are moved or deleted.\n\n" +
			"   unibusctl cluster accept-disk n2",
		Flags:  nodeAccessFlags(&o),
		Before: cmdutil.ParseArgs(cmdutil.StringArg(&node)),
		Action: func(c *cli.Context) error {
			if err := o.resolve(a, target.AnyCluster); err != nil {
				return err
			}
			o.GateTimeout = a.Timeout // limits the wait for the server
			return resync.AcceptDisk(c.Context, &a.Console, node, o.forRepair())
		},
	}
}
