package deploy

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/stream"
)

// This file keeps this release off a running cluster whose data it can't serve until `cluster convert` has run.

// NeedsConversion reports whether data at this storage format level must be converted first. Level 0 means no data.
func NeedsConversion(level stream.Level) bool {
	return level != 0 && level < stream.OldestRunnableLevel
}

// ConversionError prints the steps that convert a cluster's data, and returns the error that goes with them. outcome
// says what has become of the cluster.
func ConversionError(c dialog.Console, outcome string, steps ...string) error {
	c.Infof("To convert the cluster's data, during which no client can connect:")
	for i, step := range steps {
		c.Infof("%d. %s", i+1, step)
	}
	c.Infof("To avoid the downtime, upgrade to rc.8 first, and finish that upgrade with its own unibusctl.")

	return bus.E(bus.Conflict, "the cluster's data must be converted, because this release needs storage format version %d or later. %s",
		stream.OldestRunnableLevel, outcome).WithHint("unibusctl help older-releases")
}

// refuseOldData returns the error for a command that would have installed or started this release on a running cluster
// with unconverted data.
func refuseOldData(c dialog.Console) error {
	return ConversionError(c, "No node was stopped or changed",
		"Copy the data, which is your only way back. First, as root on every node: systemctl stop unibus.target unibus-nats",
		"Then, on every node: (umask 077; tar -cf ~/unibus-data.tar --exclude=unibus-backup /etc/unibus /var/lib/unibus*)",
		"Upgrade the unibus package on the nodes that have it, and install this release: unibusctl deploy stage --yes",
		"Start it: unibusctl deploy start --yes",
		"Convert the data: unibusctl --direct cluster convert",
		"Check the result: unibusctl cluster wait")
}

// checkConverted returns an error if the cluster's data must be converted, unless this run only stages files on a
// stopped cluster, which is a step of the conversion.
func (d *deployment) checkConverted(ctx context.Context) error {
	if !NeedsConversion(d.level) {
		return nil
	}
	if d.isApply {
		return refuseOldData(d.Console)
	}

	// A running node would switch to the staged binaries at its next restart, and then stop serving.
	for _, h := range d.allNodes {
		if h.err != nil {
			continue
		}
		state, err := h.StoreState(ctx)
		if err != nil {
			return err
		}
		if state.IsStarted || state.IsServerRunning {
			return refuseOldData(d.Console)
		}
	}
	return nil
}

// CheckConverted returns an error, after printing the steps that help, if the data on the hosts must be converted before
// this release can run.
func CheckConverted(ctx context.Context, c dialog.Console, hosts []*remote.Host) error {
	if NeedsConversion(StoredLevel(ctx, hosts)) {
		return refuseOldData(c)
	}
	return nil
}

// StoredLevel returns the highest storage format level on the disks of the hosts that respond, or 0 if they have no data.
func StoredLevel(ctx context.Context, hosts []*remote.Host) stream.Level {
	levels, _ := nodes.MapConcurrently(hosts, func(h *remote.Host) (stream.Level, error) {
		output, err := h.Run(ctx, "store_level")
		return parseStoreLevel(output), err
	})
	return slices.Max(levels)
}
