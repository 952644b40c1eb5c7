package setupcmd

import (
	"fmt"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
)

// This file tells a rehearsal of `recovery restore` from a real recovery. A rehearsal's backups have the same keys as
// production's and later dates, so a real recovery would choose them if they reached the same destination.

// oldCluster is what the operator says about the cluster whose backups are restored. The command can't find that out,
// because a cluster that it can't reach may still be running and uploading.
type oldCluster string

const (
	oldClusterLost    oldCluster = "lost"    // the restored cluster takes over its backup destination
	oldClusterRunning oldCluster = "running" // a rehearsal: the restored cluster uploads nothing
)

const oldClusterHint = "add --old-cluster lost to replace a lost cluster and continue its backup uploads, or --old-cluster running " +
	"for a rehearsal, which uploads nothing"

func oldClusterFlag(to *oldCluster) cli.Flag {
	return &cli.StringFlag{
		Name: "old-cluster", Usage: "`STATE` of the cluster that made the backups: lost, or running for a rehearsal, which uploads no backups",
		Action: cmdutil.ParseInto(to, func(text string) (oldCluster, error) {
			if state := oldCluster(text); state == oldClusterLost || state == oldClusterRunning {
				return state, nil
			}
			return "", clierr.Usagef("--old-cluster must be lost or running")
		}),
	}
}

// describe returns the line of a plan about the old cluster.
func (o oldCluster) describe() string {
	switch o {
	case oldClusterLost:
		return "the lost machines must stay off: they have the same keys"
	case oldClusterRunning:
		return "this is a rehearsal: the restored cluster uploads no backups, so it can't replace the old one"
	}
	return oldClusterHint
}

func (r *clusterRestore) isRehearsal() bool { return r.oldCluster == oldClusterRunning }

// checkOldCluster returns an error unless the operator has said whether this is a rehearsal, and the cluster directory
// fits that answer. r.progress must have been loaded.
func (r *clusterRestore) checkOldCluster() error {
	began := r.progress.OldCluster
	switch {
	case r.oldCluster == "" && (r.dryRun || r.filesOnly):
		return nil
	case r.oldCluster == "":
		return &clierr.UsageError{
			Problem: "--old-cluster is missing: a rehearsal must not upload backups to the destination of a cluster that is still running",
			Next:    oldClusterHint,
		}
	case began != "" && began != r.oldCluster: // the nodes may already run with the backup settings of the first answer
		return bus.E(bus.Conflict, "this restore began with --old-cluster %s, which can't be changed", began).
			WithHint("%s", bus.ShellLiteral(fmt.Sprintf("finish it with --old-cluster %s, or start again with empty hosts and an empty --dir", began)))
	case r.isRehearsal() && localfile.Exists(applied.SeenPath(r.files.Inventory)) && !localfile.Exists(r.progressFile()):
		return bus.E(bus.Conflict, "a rehearsal would overwrite %s, which is the inventory of another cluster", r.files.Inventory).
			WithHint("choose an empty --dir")
	}
	return nil
}
