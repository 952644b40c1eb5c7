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
// secrets, or adds a node. The destination may be down, and that must not hold up a new node or a new key, so for those
// plans a failure is only a warning.
func (a *ApplyRun) TryBackupDestination(ctx context.Context) error {
	backup := a.inventory.Backup
	if backup.Place == "" {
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
		if n.Err == nil {
			site.Hosts = append(site.Hosts, n.Host)
		}
	}
	if !isNewDestination && !hasNewNode && !hasChange(applied.Offsite) {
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
