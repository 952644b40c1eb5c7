package clustercmd

import (
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/resync"
	"unibus.internal/cli/unibusctl/internal/ops/target"
)

func clusterRefillCommand(a *cmdutil.App) *cli.Command {
	var o rolloutOptions
	var node, busSeed, onlyStream string
	var anyway bool
	return &cli.Command{
		Name: "refill", ArgsUsage: "NODE", Usage: "resync a corrupted node or replica from the other nodes",
		Description: "Replaces a node's corrupted data with a copy from the other two nodes. The command first compares all " +
			"replicas, and only continues if the other two are serving and have identical data with correct checksums. If NODE isn't " +
			"corrupted, nothing changes. The node's clients move to the other nodes during the resync. If the command is interrupted, run it again.\n\n" +
			"The node keeps its old data until the new copy has been compared, so its disk needs room for both.\n\n" +
			"To repair a single replica and clear the node's warning about it, use --stream. An application stream with fewer than " +
			"three replicas can't be repaired, so only its warning is cleared.\n\n" +
			"Some replicas may be missing messages, such as those of streams with interest retention after a node starts with an empty " +
			"store. To resync all such replicas on NODE, pass the special value _in_doubt_ (or its alias _interest_) to --stream.\n\n" +
			"If a stream can't be read for the comparison, the command stops with exit code 3. To resync the whole node anyway, " +
			"add --discard-last-copies. Any message that exists only on that node is then lost.\n\n" +
			"   unibusctl cluster refill n3\n" +
			"   unibusctl cluster refill n3 --stream ROOM_ops\n" +
			"   unibusctl cluster refill n3 --stream shop/ORDERS",
		Flags: append(nodeAccessFlags(&o),
			cmdutil.SysSeedFlag(&o.sysSeed),
			cmdutil.BusSeedFlag(&busSeed),
			&cli.StringFlag{Name: "stream", Usage: "resync only this `STREAM`, as shown by cluster status", Destination: &onlyStream},
			&cli.StringFlag{
				Name:  "from",
				Usage: "with --stream ACCOUNT/STREAM: copy from this `NODE`, which has the only complete replica", Destination: &o.Source,
			},
			&cli.BoolFlag{
				Name:  "anyway",
				Usage: "resync even if the node isn't corrupted, to overwrite messages that were deleted while it was down", Destination: &anyway,
			},
			&cli.BoolFlag{
				Name:  "discard-last-copies",
				Usage: "resync even if that destroys application data that exists only on this node", Destination: &o.DiscardsLastCopies,
			},
			&cli.BoolFlag{
				Name:  "discard-old-store",
				Usage: "if the disk has no room for both copies, delete the node's data before it is copied again", Destination: &o.DiscardsOldStore,
			},
			acceptCorruptSourcesFlag(&o.AcceptsCorruptSources),
		),
		Before: cmdutil.ParseArgs(cmdutil.StringArg(&node)),
		Action: func(c *cli.Context) error {
			if c.IsSet("stream") && (anyway || !isStreamName(onlyStream)) {
				return clierr.Usagef("--stream needs the name of a stream, such as ROOM_ops or shop/ORDERS, and can't be combined with --anyway")
			}
			if c.IsSet("from") && (o.Source == node || !strings.Contains(onlyStream, "/")) {
				return clierr.Usagef("--from needs the name of another node to copy from (not the node being resynced), and can only be " +
					"used with --stream ACCOUNT/STREAM")
			}

			if err := o.resolve(a, target.AnyCluster); err != nil {
				return err
			}
			if err := o.applySettings(a); err != nil {
				return err
			}
			seed, err := cmdutil.FindBusSeed(busSeed, o.Endpoints.OpsSeed, "" /* no hint */)
			if err != nil {
				return err
			}

			if onlyStream != "" {
				return resync.RefillStream(c.Context, &a.Console, node, onlyStream, seed, o.forRepair())
			}
			wasResynced, err := resync.Refill(c.Context, &a.Console, node, seed, anyway, o.forRepair())
			if err != nil || !wasResynced {
				return err
			}

			// Record that the node no longer has any deleted messages on its disk.
			backend, err := a.OpenLive(c.Context, cmdutil.LiveOptions{Dial: o.Endpoints.DialOps})
			if err != nil {
				return err
			}
			defer backend.Close()
			return backend.Store.MarkRefilled(c.Context, node)
		},
	}
}

func acceptCorruptSourcesFlag(accepts *bool) cli.Flag {
	return &cli.BoolFlag{
		Name: "accept-corrupt-sources", Usage: "copy from a node with corrupt replicas, although that spreads its losses", Destination: accepts,
	}
}
