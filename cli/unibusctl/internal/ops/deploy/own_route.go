package deploy

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
)

// This file gives the nodes of a cluster that has formed their routes to themselves: see nodeconf.NeedsOwnRoute.

func (h *host) hasOwnRoute() bool {
	return nodeconf.HasOwnRoute(h.installedFiles[nodeconf.SecretsConf])
}

// needsOwnRoute reports whether h's files must have a route to h itself.
func (d *deployment) needsOwnRoute(h *host) bool {
	if d.options.AddsOwnRoute || nodeconf.NeedsOwnRoute(d.level, d.inventory.Path, h.installedFiles) {
		return true
	}

	// No store shows the level, but a node that has lost its disk still has its files.
	return d.level == 0 && slices.ContainsFunc(d.allNodes, (*host).hasOwnRoute)
}

// recordFormed notes in the operator's directory that the cluster has formed, if the nodes show that. A failure is only
// a warning, because a script may run from a read-only directory.
func (d *deployment) recordFormed() {
	if d.level < stream.Level13 {
		return
	}
	if err := nodeconf.RecordFormed(d.inventory.Path); err != nil {
		d.WarnAlways("%v", err)
	}
}

// protectOnceFormed waits until a cluster whose nodes have just started has formed, and gives them their routes to
// themselves. It does nothing if they have those routes, or if one hasn't started, because a new cluster can't create
// its streams without it.
func (d *deployment) protectOnceFormed(ctx context.Context, sources Sources) error {
	if err := d.readNodes(ctx); err != nil {
		return err
	}
	lacksRoute := func(h *host) bool { return h.isDeployed() && !h.hasOwnRoute() }
	if !slices.ContainsFunc(d.allNodes, lacksRoute) || !d.areAllStarted(ctx) {
		return nil
	}

	level, err := d.waitForData(ctx)
	if err != nil || level < stream.Level13 {
		return err
	}
	o := d.options
	o.Only = nil
	return UpdateRoutes(ctx, d.Console, o, sources)
}

func (d *deployment) areAllStarted(ctx context.Context) bool {
	return !slices.ContainsFunc(d.allHosts, func(h *remote.Host) bool {
		state, err := h.StoreState(ctx)
		return err != nil || !state.IsStarted
	})
}

// waitForData waits up to startTimeout until a node has the cluster's records, and returns their storage format level.
func (d *deployment) waitForData(ctx context.Context) (stream.Level, error) {
	ctx, cancel := d.WithTimeout(ctx, startTimeout)
	defer cancel()
	for {
		if level := StoredLevel(ctx, d.allHosts); level != 0 {
			return level, nil
		}
		if tick.Pause(ctx, startPollInterval) != nil {
			return 0, bus.E(bus.Unavailable, "the cluster has not formed yet")
		}
	}
}

// UpdateRoutes renders the files of the selected nodes for the cluster's current state, installs them, and reloads the
// servers that run. It skips nodes that don't respond. It changes nothing if that would also apply one of the
// operator's edits.
func UpdateRoutes(ctx context.Context, c dialog.Console, o Options, sources Sources) error {
	silent := c.Clone()
	silent.Invoked().Quiet = !c.Invoked().Verbose
	d, err := newDeployment(silent, o)
	if err != nil {
		return err
	}
	defer d.Close()
	d.isApply = true
	sources.KeepsPrograms = true

	// There is no audit entry, because a cluster that has only just formed may have no audit log yet.
	return d.runOperation(ctx, "" /* action */, true /* apply */, func(ctx context.Context) (operation.Plan, error) {
		if err := d.prepare(ctx, sources); err != nil {
			return operation.Plan{}, err
		}
		for _, change := range d.Changes(nil /* compare only with the files */) {
			if change.Item.Kind() != applied.Templates {
				return operation.Plan{}, bus.E(bus.Conflict, "your files have a change that was never applied: %s", change.Text)
			}
		}
		return operation.Plan{Act: d.installAndReload}, d.checkNodesCanRun(ctx, sources)
	})
}

func (d *deployment) installAndReload(ctx context.Context, lock remote.Lock) error {
	if err := d.Install(ctx, lock, nil /* changes */); err != nil {
		return err
	}

	for _, h := range d.reachableNodes() {
		state, err := h.StoreState(ctx)
		if err != nil {
			return err
		}
		if len(h.probe.Changes) == 0 || !state.IsServerRunning {
			continue
		}
		if _, err := lock.On(h.Host).Change(ctx, "reload"); err != nil {
			return err
		}
	}
	return nil
}
