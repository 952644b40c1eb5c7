package rollout

import (
	"context"
	"path"
	"slices"

	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// TryPlace tries the place of backups from each node, if the plan changes the place or its secrets. The other site may be down, and
// must then hold up neither a new node nor a new key: those plans get only a warning.
func (a *Application) TryPlace(ctx context.Context) error {
	declared := a.inventory.Backup
	if declared.Place == "" {
		return nil
	}
	changes := func(kind applied.Kind) bool {
		return slices.ContainsFunc(a.Plan.Changes, func(c applied.Change) bool { return c.Item.Kind() == kind })
	}
	record := a.staging.Record()
	isNew := record == nil || path.Clean(record.Items[applied.Setting.Item("BACKUP_PLACE")]) != path.Clean(string(declared.Place))
	site := remote.Site{Place: declared.Place}
	hasNewNode := false
	for _, n := range a.staging.Nodes() {
		hasNewNode = hasNewNode || n.Joins
		if n.Err == nil {
			site.Hosts = append(site.Hosts, n.Host)
		}
	}
	if !isNew && !hasNewNode && !changes(applied.Offsite) {
		return nil
	}
	var err error
	if site.Secrets, err = nodeconf.ReadOffsiteSecrets(nodeconf.OffsitePaths(a.options.Sources.Secrets, declared.Secrets)); err != nil {
		return err
	}
	err = site.Try(ctx, a.Console)
	if isUrgent := hasNewNode || changes(applied.Key); err != nil && isUrgent {
		a.WarnAlways("%v. Fix this afterwards, then run: unibusctl backup now", err)
		return ctx.Err()
	}
	return err
}
