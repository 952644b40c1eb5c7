package clustercmd

import (
	"context"
	"path/filepath"
	"strings"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/ops/local/apply"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
)

// hideAccountLists removes the account lists from the servers' metadata, where only the services of earlier releases
// need them. The level has been raised by then, so a failure is a warning with the remaining steps, and the nodes
// report it until those are done. control is a connection to the control-plane account.
func hideAccountLists(ctx context.Context, a *cmdutil.App, control *nats.Conn, nodeNames []string) {
	showing, _ := sys.NodesShowingLists(ctx, control, nodeNames) // a node that couldn't be asked is included
	if len(showing) == 0 {
		return
	}

	err := regenerateConfiguration(ctx, a)
	showing, _ = sys.NodesShowingLists(ctx, control, nodeNames)
	if len(showing) == 0 {
		a.Infof("The servers were reloaded, and no longer show an account the names and limits of the others.")
		return
	}

	if err != nil {
		a.WarnAlways("the servers' configuration could not be updated: %v", err)
	}
	a.WarnAlways("on %s, each account may still see the names and limits of the others. To end that, update the configuration:",
		strings.Join(showing, ", "))
	a.Infof("- over ssh: run unibusctl cluster apply in the cluster directory")
	a.Infof("- on a single machine: run unibusctl local up, or restart the service or container")
	a.Infof("- without ssh: generate and install each node's files again, adding --level %d to config render. Then run unibusctl cluster reload",
		stream.NewestLevel)
}

// regenerateConfiguration renders the nodes' files for the cluster's current level, and reloads the servers. It applies
// none of the operator's pending edits.
func regenerateConfiguration(ctx context.Context, a *cmdutil.App) error {
	files, err := findOwnDirectory(a)
	if err != nil {
		return err
	}

	if local.IsInventory(files.Inventory) {
		cluster, err := cmdutil.OpenLocalCluster(a, filepath.Dir(files.Inventory))
		if err != nil {
			return err
		}
		return (&apply.Editor{Cluster: cluster}).Regenerate(ctx)
	}

	// Leave the files alone if another tool installs them.
	if !localfile.Exists(applied.SeenPath(files.Inventory)) {
		return bus.E(bus.NotFound, "%s has never been applied to the nodes over ssh from this directory", files.Inventory)
	}
	isGenerated := func(c applied.Change) bool { return c.Item.Kind() == applied.Templates }
	return ApplyCluster(ctx, a, ApplyOptions{ClusterFiles: files, IsChangeAllowed: isGenerated, NoResult: true})
}
