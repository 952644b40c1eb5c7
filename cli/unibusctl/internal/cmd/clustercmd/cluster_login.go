package clustercmd

import (
	"context"
	"slices"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/cli/unibusctl/internal/term"
)

// nodeLogin is one node in the JSON of `cluster login`.
type nodeLogin struct {
	Node  string `json:"node"`
	Login string `json:"login"`
}

type clusterLoginOptions struct {
	cmdutil.ClusterFiles
	node  string
	login string
}

func clusterLoginCommand(a *cmdutil.App) *cli.Command {
	var o clusterLoginOptions
	return &cli.Command{
		Name: "login", ArgsUsage: "[NODE] [HOST]", Usage: "show or set how you log in to the nodes over ssh",
		Description: "Without arguments, shows the ssh login that is used for each node.\n\n" +
			"To use your own login instead of the ssh= setting in nodes.env, specify NODE and HOST. HOST is [USER@]HOST, or an alias " +
			"from your ssh configuration if you need a port or jump host. The login is tested, then saved on this computer next to " +
			"your profiles.\n\n" +
			"If you use the same username on every node, you only need to save one login: that username is also tried first on the " +
			"other nodes.\n\n" +
			"   unibusctl cluster login\n" +
			"   unibusctl cluster login n1 bob@bus1",
		Flags:  []cli.Flag{cmdutil.InventoryFlag(&o.Inventory), o.SSHFlag()},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&o.node, cmdutil.ParseNode), cmdutil.StringArg(&o.login)),
		Action: func(c *cli.Context) error { return runClusterLogin(c.Context, a, o) },
	}
}

// runClusterLogin implements `cluster login`. It prints the ssh login for one node or for all, after first testing and
// saving a new login if one was given.
func runClusterLogin(ctx context.Context, a *cmdutil.App, o clusterLoginOptions) error {
	if err := o.Resolve(a, target.Deployed); err != nil {
		return err
	}
	inv, err := inventory.Read(o.Inventory)
	if err != nil {
		return err
	}
	hosts, err := remote.Hosts(inv, remote.Access{SSHConfig: o.SSHConfig})
	if err != nil {
		return err
	}

	if o.node != "" {
		if _, err := inv.Node(o.node); err != nil {
			return err
		}
		hosts = slices.DeleteFunc(hosts, func(h *remote.Host) bool { return h.Name != o.node })
	}

	a.PrintHeading()

	// A login can only be given after a node's name, so hosts has just that node.
	if o.login != "" {
		if err := hosts[0].SetLogin(ctx, o.login); err != nil {
			return err
		}
	}

	logins, _ := nodes.MapConcurrently(hosts, func(h *remote.Host) (nodeLogin, error) { return nodeLogin{h.Name, h.Login(ctx)}, nil })
	return term.PrintRows(&a.Console, map[string]any{"logins": logins}, logins,
		table.Row{"node", "login"}, func(l nodeLogin) table.Row { return table.Row{l.Node, l.Login} })
}
