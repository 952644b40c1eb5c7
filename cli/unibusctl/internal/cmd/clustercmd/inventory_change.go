package clustercmd

import (
	"context"
	"path/filepath"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/inventoryedit"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/ops/local/apply"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/internal/control/admin"
)

// withInventory completes a command that edits an inventory. It adds the flags that select the cluster, and an action
// that opens the cluster and calls run. The cluster may run on one host or three.
func withInventory(a *cmdutil.App, command cli.Command, run func(*cli.Context, inventoryedit.Cluster) error) *cli.Command {
	var files cmdutil.ClusterFiles
	command.Flags = append(command.Flags, files.Flags()...)
	command.Action = func(c *cli.Context) error {
		cluster, err := OpenCluster(a, &files)
		if err != nil {
			return err
		}
		return run(c, cluster)
	}
	return &command
}

// OpenCluster fills in the paths in files, and returns the local or deployed cluster whose inventory they name.
func OpenCluster(a *cmdutil.App, files *cmdutil.ClusterFiles) (inventoryedit.Cluster, error) {
	if err := files.Resolve(a, target.AnyCluster); err != nil {
		return nil, err
	}

	isInventoryGiven := a.Cluster.IsNamed
	switch {
	case !isInventoryGiven && !localfile.Exists(files.Inventory):
		return nil, bus.E(bus.NotFound, "this command edits the cluster's inventory file, but there is no %s in the "+
			"current directory", inventory.FileName).
			WithHint("run the command in the cluster directory (which contains nodes.env), or add --inventory FILE")
	case local.IsInventory(files.Inventory):
		cluster, err := cmdutil.OpenLocalCluster(a, filepath.Dir(files.Inventory))
		if err != nil {
			return nil, err
		}
		return &apply.Editor{Cluster: cluster, IsInUse: !isInventoryGiven}, nil
	}
	return DeployedCluster{a, files}, nil
}

// DeployedCluster is an inventoryedit.Cluster whose nodes each run on their own host.
type DeployedCluster struct {
	app   *cmdutil.App
	files *cmdutil.ClusterFiles
}

// Change implements inventoryedit.Cluster, for commands such as `account add`. It lets modify change a draft of the
// inventory, and then applies the draft to the nodes as `cluster apply` would.
func (c DeployedCluster) Change(ctx context.Context, modify func(*inventoryedit.Draft) error) error {
	draft, err := inventoryedit.Edit(&c.app.Console, c, c.files.Inventory, modify)
	if err != nil {
		return err
	}

	// draft.Edit lists what modify changed, so that a harmless change can skip the confirmation. NoResult leaves
	// printing the result to the calling command.
	o := ApplyOptions{ClusterFiles: *c.files, InventoryEdit: &draft.Edit, NoResult: true}
	o.Draft = draft.File // the new inventory text, which is saved just before the first node changes
	o.KeepsAccessOf = draft.KeepsAccessOf
	return ApplyCluster(ctx, c.app, o)
}

// Loaded returns the accounts and shares that any node's running server has. It fails if a node can't be asked.
func (c DeployedCluster) Loaded(ctx context.Context) (loaded inventory.AccountRows, err error) {
	inv, err := inventory.Read(c.files.Inventory)
	if err != nil {
		return loaded, err
	}

	for _, n := range inv.Nodes {
		varz, err := c.files.Endpoints(c.app, inv).VarzOf(ctx, n)
		if err != nil {
			return loaded, bus.E(bus.Unavailable, "the account or share isn't in inventory file %s, but may still be active on node "+
				"%s, which couldn't be checked: %w", inv.Path, n.Name, err).
				WithHint("unibusctl cluster apply")
		}
		loaded.AddLoaded(varz.Metadata) // the server's metadata lists its accounts and shares
	}
	return loaded, nil
}

// OpenRecords implements inventoryedit.Cluster.
func (c DeployedCluster) OpenRecords(ctx context.Context) (*admin.Live, error) {
	inv, err := inventory.Read(c.files.Inventory)
	if err != nil {
		return nil, err
	}
	return c.app.OpenLiveAt(ctx, c.files.Endpoints(c.app, inv))
}

func (c DeployedCluster) Command(words string) bus.ShellLiteral {
	if c.app.Cluster.IsNamed {
		words += bus.Command(" --inventory %s", c.files.Inventory)
	}
	return bus.ShellLiteral(dialog.Program + " " + words)
}
