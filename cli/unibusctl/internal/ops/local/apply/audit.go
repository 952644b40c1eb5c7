package apply

import (
	"context"
	"os"
	"slices"

	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
)

// applyAction is the audit log action for configuration changes, the same as on a three-host cluster.
const applyAction = "cluster.apply"

// PendingChanges returns the changes in the inventory's accounts and shares, and in nats.conf, that some node's
// generated configuration lacks. It returns none for a cluster that has never run.
func PendingChanges(c *local.Cluster) (changes []applied.Change, err error) {
	if !c.HasRun() {
		return nil, nil
	}
	files, err := applied.ReadFiles(c.Inventory.Path)
	if err != nil {
		return nil, err
	}

	wanted := files.Items(c.Inventory)
	for _, n := range c.LocalNodes() {
		natsConf, err := os.ReadFile(c.Path(n.Name, "etc", nodeconf.CommonConf))
		if err != nil {
			continue // the node's files are lost, which is no change of the configuration
		}

		// Reconstruct what the node has: the wanted configuration, but with the accounts, shares and nats.conf from its
		// generated files.
		rendered := wanted.WithMetadata(nodeconf.DeclaredMetadata(c.RenderedLists(n))).WithNATSConf(string(natsConf))
		for _, change := range applied.Diff(rendered, wanted) {
			if !slices.Contains(changes, change) {
				changes = append(changes, change)
			}
		}
	}
	return changes, nil
}

// IsNATSConfChange reports whether c is part of an edit of nats.conf.
func IsNATSConfChange(c applied.Change) bool { return c.Item.Kind() == applied.NATSConf }

// audit calls apply, and writes the changes and its outcome to the audit log.
func audit(ctx context.Context, c *local.Cluster, changes []string, apply func() error) error {
	return c.Log.At(c.OperatorEndpoints()).Record(ctx, applyAction, operation.Plan{Changes: changes}, apply)
}

// AuditLater saves changes in the state file, so that they can be written to the audit log once the cluster has started
// with them.
func AuditLater(c *local.Cluster, changes []applied.Change) error {
	if len(changes) == 0 || !c.HasRun() {
		return nil
	}
	return c.SetUnaudited(append(c.Unaudited(), applied.Texts(changes)...))
}

// FlushAudit writes the changes saved by AuditLater to the audit log. If that isn't possible, it only warns, and leaves
// them for the next start. The cluster must be running, and the caller must hold its lock.
func FlushAudit(ctx context.Context, c *local.Cluster) error {
	if len(c.Unaudited()) == 0 {
		return nil
	}

	// Record calls the function only once the audit log has the attempt. So if the changes are still there afterwards,
	// that has failed.
	plan := operation.Plan{Changes: c.Unaudited(), NeedsAudit: true}
	err := c.Log.At(c.OperatorEndpoints()).Record(ctx, applyAction, plan, func() error { return c.SetUnaudited(nil) })

	if len(c.Unaudited()) > 0 {
		c.WarnAlways("the audit log doesn't yet include the changes made while the cluster was stopped. " +
			"The next unibusctl local up will record them.")
		return nil
	}
	return err
}
