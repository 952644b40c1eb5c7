package opscmd

import (
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/cli/unibusctl/internal/term"
)

func clusterRefillCommand(a *cmdutil.App) *cli.Command {
	var o rolloutOptions
	var node, busSeed, only string
	var anyway bool
	return &cli.Command{
		Name: "refill", ArgsUsage: "NODE", Usage: "resync a damaged node, or one of its streams, from the others",
		Description: "First compares the data of all nodes. Refuses unless the two others serve and have the same data. An\n" +
			"undamaged node stays as it is. The clients of the node move to the others meanwhile. After an\n" +
			"interruption, repeat the command to continue. With --stream it compares and repairs one replica, and\n" +
			"ends the node's warning about it. A stream of an application account with fewer than three replicas\n" +
			"cannot be repaired: it stays as it is, and only the warning ends. --stream _in_doubt_, or _interest_,\n" +
			"means all replicas that may lack messages: short ones, and interest streams after an empty start.\n\n" +
			"   unibusctl cluster refill n3\n   unibusctl cluster refill n3 --stream ROOM_ops\n" +
			"   unibusctl cluster refill n3 --stream shop/ORDERS",
		Flags: append(nodeAccessFlags(&o),
			cmdutil.SysSeedFlag(&o.sysSeed),
			cmdutil.BusSeedFlag(&busSeed),
			&cli.StringFlag{Name: "stream", Usage: "only the replica of this `STREAM`, as cluster status names it", Destination: &only},
			&cli.StringFlag{
				Name:  "from",
				Usage: "with --stream ACCOUNT/STREAM: copy from this `NODE`, which has the only complete replica", Destination: &o.Source,
			},
			&cli.BoolFlag{
				Name:  "anyway",
				Usage: "also an undamaged node: overwrites messages that were deleted while it was down", Destination: &anyway,
			},
			&cli.BoolFlag{
				Name:  "discard-last-copies",
				Usage: "also destroy what only this node has of application accounts", Destination: &o.DiscardsLastCopies,
			},
		),
		Before: cmdutil.ParseArgs(cmdutil.StringArg(&node)),
		Action: func(c *cli.Context) error {
			if c.IsSet("stream") && (anyway || !isStreamName(only)) {
				return term.Usagef("--stream needs the name of a stream, such as ROOM_ops or shop/ORDERS, and no --anyway")
			}
			if c.IsSet("from") && (o.Source == node || !strings.Contains(only, "/")) {
				return term.Usagef("--from needs the name of another node, and --stream ACCOUNT/STREAM")
			}
			if err := o.resolve(a, target.AnyCluster); err != nil {
				return err
			}
			if err := o.applySettings(a); err != nil {
				return err
			}
			seed, err := cmdutil.FindBusSeed(busSeed, o.Endpoints.OpsSeed, "")
			if err != nil {
				return err
			}
			if only != "" {
				return rollout.RefillStream(c.Context, &a.Console, node, only, seed, o.Options)
			}
			filled, err := rollout.Refill(c.Context, &a.Console, node, seed, anyway, o.Options)
			if err != nil || !filled {
				return err
			}
			b, err := a.OpenLive(c.Context, cmdutil.LiveOptions{Dial: o.Endpoints.DialOps})
			if err != nil {
				return err
			}
			defer b.Close()
			return b.Store.MarkRefilled(c.Context, node)
		},
	}
}
