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

// CheckStageBeside checks, without changing any node, that Stage can install the selected nodes beside peer, a node
// that isn't selected. It returns how they would then differ from peer. It fails if Stage would, or if the selected
// nodes would lack an account that has streams on peer.
func CheckStageBeside(ctx context.Context, c dialog.Console, o Options, sources Sources, peer *remote.Host) (Divergence, error) {
	d, err := newDeployment(c, o)
	if err != nil {
		return Divergence{}, err
	}
	defer d.Close()

	if err := d.checkCanStage(ctx, sources); err != nil {
		return Divergence{}, err
	}
	peerProbe, err := peer.Probe(ctx, d.programs)
	if err != nil {
		return Divergence{}, err
	}

	divergence := Divergence{Programs: differingPrograms(peerProbe.Changes)}
	if d.record != nil {
		divergence.Changes = d.diffToWanted(d.record.Items)
	}
	return divergence, remote.CheckAccountsKept(d.inventory.AccountNames(), peerProbe.AppStreams)
}

// checkCanStage prepares d, and returns an error if Stage would fail for the selected nodes.
func (d *deployment) checkCanStage(ctx context.Context, sources Sources) error {
	if err := d.prepare(ctx, sources); err != nil {
		return err
	}
	unseenErr := d.checkNoUnseenChanges(sources)
	if unseenErr != nil && d.seen != nil { // without a seen file, Stage only warns
		return unseenErr
	}
	return d.checkNodesCanRun(ctx, sources)
}

// differingPrograms returns the names of the binaries among changes, except those of which only the owner differs.
func differingPrograms(changes []remote.Change) []string {
	var names []string
	for _, change := range changes {
		name := path.Base(change.Name)
		isProgram := programPaths[name] == change.Name
		if isProgram && change.Action != "owner" {
			names = append(names, name)
		}
	}
	return names
}
