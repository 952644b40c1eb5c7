package rollout

import (
	"context"
	"path"
	"slices"

	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// TryBackupDestination tests the off-site backup destination from each node, if the plan changes the destination or its
// secrets, or adds a node. A failure is normally an error. If the plan adds a node or replaces a key, it is only a
// warning, because a destination that is down must not hold those up.
func (a *ApplyRun) TryBackupDestination(ctx context.Context) error {
	backup := a.Cluster.Backup
	if backup.Place == "" { // no off-site destination is configured
		return nil
	}

	hasChange := func(kind applied.Kind) bool {
		return slices.ContainsFunc(a.Plan.Changes, func(c applied.Change) bool { return c.Item.Kind() == kind })
	}
	record := a.staging.Record()
	isNewDestination := record == nil ||
		path.Clean(record.Items[applied.Setting.Item("BACKUP_PLACE")]) != path.Clean(string(backup.Place))

	site := remote.Site{Place: backup.Place}
	hasNewNode := false
	for _, n := range a.staging.Nodes() {
		hasNewNode = hasNewNode || n.Joins
		if n.Err == nil { // the node can be reached
			site.Hosts = append(site.Hosts, n.Host)
		}
	}
	if !isNewDestination && !hasNewNode && !hasChange(applied.Offsite) { // Offsite items are the destination's secrets
		return nil
	}

	var err error
	if site.Secrets, err = nodeconf.ReadOffsiteSecrets(nodeconf.OffsitePaths(a.options.Sources.Secrets, backup.Secrets)); err != nil {
		return err
	}
	err = site.Try(ctx, a.Console)
	if isUrgent := hasNewNode || hasChange(applied.Key); err != nil && isUrgent {
		a.WarnAlways("%v. Fix this afterwards, then run: unibusctl backup now", err)
		return ctx.Err()
	}
	return err
}
