package deploy

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/leftovers"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
)

// InstalledAccounts returns the application accounts in the configuration on any node's disk. It may repeat names.
func (d *deployment) InstalledAccounts() (names []bus.AppAccount) {
	for _, h := range d.allNodes {
		names = append(names, nodeconf.DeclaredAccounts(h.installedFiles[nodeconf.AccountsConf])...)
	}
	return names
}

// checkNewAccounts returns an error if old credentials would open one of the wanted accounts that no node has on its
// disk yet. stored holds the streams on the nodes' disks.
//
// Unless a node has both a configuration and data, the cluster is being installed or recovered, and gets its accounts
// before any records.
func (d *deployment) checkNewAccounts(ctx context.Context, wanted []bus.AppAccount, stored []bus.AppStream) error {
	hasRun := func(h *host) bool { return h.isDeployed() && (h.level > 0 || h.join.HasStore) }
	if !slices.ContainsFunc(d.allNodes, hasRun) {
		return nil
	}

	check := leftovers.Check{Stored: stored, Kept: d.options.KeepsAccessOf}
	if log := d.options.Log; log != nil {
		check.Open = log.Open
		check.Reach = log.Reach
	}
	return check.Run(ctx, leftovers.Added(d.InstalledAccounts(), wanted))
}

// storedStreams returns the application streams on the disks of the nodes that were inspected.
func (d *deployment) storedStreams() (streams []bus.AppStream) {
	for _, h := range d.reachableNodes() {
		streams = append(streams, h.probe.AppStreams...)
	}
	return streams
}
