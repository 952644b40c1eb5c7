package deploy

import (
	"context"
	"path"

	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// Divergence lists how the nodes that Stage installs would differ from a node that it leaves alone.
type Divergence struct {
	Programs []string         // the names of the binaries that differ
	Changes  []applied.Change // the changes in the operator's files that were never applied
}

// CheckStageBeside returns an error if Stage would fail for the selected nodes, or would leave out an account that has
// streams on peer, a node that isn't selected. It changes no node.
func CheckStageBeside(ctx context.Context, c dialog.Console, o Options, sources Sources, peer *remote.Host) (Divergence, error) {
	var divergence Divergence
	d, err := newDeployment(c, o)
	if err != nil {
		return divergence, err
	}
	defer d.Close()

	if err := d.prepare(ctx, sources); err != nil {
		return divergence, err
	}
	if err := d.checkNoUnseenChanges(sources); err != nil && d.seen != nil { // without a seen file, Stage only warns
		return divergence, err
	}
	if err := d.checkNodesCanRun(ctx, sources); err != nil {
		return divergence, err
	}

	probe, err := peer.Probe(ctx, d.programs)
	if err != nil {
		return divergence, err
	}
	for _, change := range probe.Changes {
		if name := path.Base(change.Name); programPaths[name] == change.Name && change.Action != "owner" {
			divergence.Programs = append(divergence.Programs, name)
		}
	}
	if d.record != nil {
		divergence.Changes = d.diffToWanted(d.record.Items)
	}
	return divergence, remote.CheckAccountsKept(d.inventory.AccountNames(), probe.AppStreams)
}
