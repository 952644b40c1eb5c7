package clustercmd

import (
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/compare"
	"unibus.internal/cli/unibusctl/internal/ops/resync"
	"unibus.internal/cli/unibusctl/internal/ops/target"
)

func clusterRecoverCommand(a *cmdutil.App) *cli.Command {
	var o rolloutOptions
	var node, name string
	return &cli.Command{
		Name: "recover", ArgsUsage: "NODE", Usage: "bring a corrupted stream back online while a node is down",
		Description: "Forces a possibly corrupted stream back online without waiting for a node that is down. This can lose\n" +
			"data.\n\n" +
			"When a stream may be corrupted and a node is down, unibus keeps the stream offline, because the missing node may have the " +
			"only good copy. The safe fix is to start the missing node.\n\n" +
			"If you can't start that node, run this command as suggested by `unibusctl status`. NODE is the running node that is\n" +
			"keeping the stream offline, not the one that is down. The two remaining nodes continue with the better of\n" +
			"their copies, and any data that only the missing node has is LOST. One of the two restarts its NATS\n" +
			"server, which stops the cluster for a few seconds.\n\n" +
			"   unibusctl cluster recover n1 --stream ROOM_ops\n" +
			"   unibusctl cluster recover n1 --stream shop/ORDERS",
		Flags: append(nodeAccessFlags(&o),
			&cli.StringFlag{Name: "stream", Usage: "the `STREAM` to recover, as shown by cluster status", Destination: &name}),
		Before: cmdutil.ParseArgs(cmdutil.StringArg(&node)),
		Action: func(c *cli.Context) error {
			if !isStreamName(name) {
				return clierr.Usagef("--stream needs the name of a stream, such as ROOM_ops or shop/ORDERS")
			}
			if err := o.resolve(a, target.AnyCluster); err != nil {
				return err
			}

			// The keys are optional. They let the command ask the servers for their memory streams and loaded settings.
			o.Endpoints, _ = cmdutil.EndpointsWithSysSeed(a, "" /* next to the ops seed */)
			return resync.RecoverStream(c.Context, &a.Console, node, name, o.forRepair())
		},
	}
}

// nodeAccessFlags returns the flags that say how to reach the nodes' hosts.
func nodeAccessFlags(o *rolloutOptions) []cli.Flag {
	return []cli.Flag{
		cmdutil.InventoryFlag(&o.Inventory),
		cmdutil.SSHConfigFlag(&o.Access),
		&cli.StringFlag{
			Name: "local", EnvVars: []string{"UNIBUS_LOCAL"},
			Usage: "use the local cluster in `DIR` instead of ssh; not needed with a local cluster's profile", Destination: &o.Access.Local,
		},
	}
}

// isStreamName reports whether name is a valid stream name that can't be mistaken for a flag or a path. An
// application's stream is named ACCOUNT/STREAM.
func isStreamName(name string) bool {
	if _, isApp := compare.ParseAppStream(name); isApp {
		return true
	}
	return name != "" && !strings.ContainsAny(name, "./\\*> ") && name[0] != '-'
}
