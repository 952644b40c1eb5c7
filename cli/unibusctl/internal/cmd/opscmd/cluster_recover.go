package opscmd

import (
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/compare"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/cli/unibusctl/internal/term"
)

func clusterRecoverCommand(a *cmdutil.App) *cli.Command {
	var o rolloutOptions
	var node, name string
	return &cli.Command{
		Name: "recover", ArgsUsage: "NODE", Usage: "recover a damaged stream without the node that is down",
		Description: "A stream that the nodes suspect of damage waits while a node is down that may have the only good copy.\n" +
			"Start that node if you can. Otherwise this lets the two others go on with the better of their copies:\n" +
			"what only the third node has is lost. One of them restarts its server, which stops the bus for some\n" +
			"seconds. cluster status names the node and the stream.\n\n" +
			"   unibusctl cluster recover n1 --stream ROOM_ops\n   unibusctl cluster recover n1 --stream shop/ORDERS",
		Flags: append(nodeAccessFlags(&o),
			&cli.StringFlag{Name: "stream", Usage: "the `STREAM` that waits, as cluster status names it", Destination: &name}),
		Before: cmdutil.ParseArgs(cmdutil.StringArg(&node)),
		Action: func(c *cli.Context) error {
			if !isStreamName(name) {
				return term.Usagef("--stream needs the name of a stream, such as ROOM_ops or shop/ORDERS")
			}
			if err := o.resolve(a, target.AnyCluster); err != nil {
				return err
			}
			return rollout.RecoverStream(c.Context, &a.Console, node, name, o.Options)
		},
	}
}

// nodeAccessFlags returns the flags that say how the machines of the nodes are reached.
func nodeAccessFlags(o *rolloutOptions) []cli.Flag {
	return []cli.Flag{
		cmdutil.InventoryFlag(&o.Inventory),
		cmdutil.SSHConfigFlag(&o.Access),
		&cli.StringFlag{
			Name: "local", EnvVars: []string{"UNIBUS_LOCAL"},
			Usage: "not over ssh: the nodes run on this machine, in `DIR`; a local profile names it", Destination: &o.Access.Local,
		},
	}
}

// isStreamName reports whether a name is valid for a stream, and cannot be taken for a flag or a path. The name of an
// application account's stream begins with the account.
func isStreamName(name string) bool {
	if _, isApp := compare.ParseAppStream(name); isApp {
		return true
	}
	return name != "" && !strings.ContainsAny(name, "./\\*> ") && name[0] != '-'
}
