package rebuild

import (
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
)

// This file tells a rehearsal of `recovery restore` from a real recovery. A rehearsal's backups have the same keys as
// production's and later dates, so a real recovery would choose them if they reached the same destination.

// OldCluster is what the operator says about the cluster whose backups are restored. The command can't find that out,
// because a cluster that it can't reach may still be running and uploading.
type OldCluster string

const (
	OldClusterLost    OldCluster = "lost"    // the restored cluster takes over its backup destination
	OldClusterRunning OldCluster = "running" // a rehearsal: the restored cluster uploads nothing
)

const oldClusterHint = "add --old-cluster lost to replace a lost cluster and continue its backup uploads, or --old-cluster running " +
	"for a rehearsal, which uploads nothing"

// Describe returns the line of a plan about the old cluster.
func (o OldCluster) Describe() string {
	switch o {
	case OldClusterLost:
		return "the lost machines must stay off: they have the same keys"
	case OldClusterRunning:
		return "this is a rehearsal: the restored cluster uploads no backups, so it can't replace the old one"
	}
	return oldClusterHint
}

func (r *Restore) IsRehearsal() bool { return r.OldCluster == OldClusterRunning }

// checkOldCluster returns an error unless the operator has said whether this is a rehearsal, and the cluster directory
// fits that answer. r.Progress must have been loaded.
func (r *Restore) checkOldCluster() error {
	began := r.Progress.OldCluster
	switch {
	case r.OldCluster == "" && (r.DryRun || r.FilesOnly):
		return nil
	case r.OldCluster == "":
		return &clierr.UsageError{
			Problem: "--old-cluster is missing: a rehearsal must not upload backups to the destination of a cluster that is still running",
			Next:    oldClusterHint,
		}
	case began != "" && began != r.OldCluster: // the nodes may already run with the backup settings of the first answer
		return bus.E(bus.Conflict, "this restore began with --old-cluster %s, which can't be changed", began).
			WithHint("%s", bus.ShellLiteral(fmt.Sprintf("finish it with --old-cluster %s, or start again with empty hosts and an empty --dir", began)))
	case r.IsRehearsal() && localfile.Exists(applied.SeenPath(r.Files.Inventory)) && !localfile.Exists(r.ProgressFile()):
		return bus.E(bus.Conflict, "a rehearsal would overwrite %s, which is the inventory of another cluster", r.Files.Inventory).
			WithHint("choose an empty --dir")
	}
	return nil
}
