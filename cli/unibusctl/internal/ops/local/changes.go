package local

import (
	"context"
	"os"
	"slices"

	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/inventoryedit"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
)

// applyAction is the audit log action for configuration changes, the same as on a three-host cluster.
const applyAction = "cluster.apply"

// changesNotYetGenerated returns the changes in inv's accounts and shares, and in nats.conf, that aren't yet in the nodes'
// generated configuration. It returns none for a cluster that has never run.
func (c *Cluster) changesNotYetGenerated(inv *inventory.Inventory) ([]applied.Change, error) {
	hasNeverRun := !localfile.Exists(c.Path(stateFile))
	if hasNeverRun || len(c.LocalNodes()) == 0 {
		return nil, nil
	}

	files, err := applied.ReadFiles(inv.Path)
	if err != nil {
		return nil, err
	}

	// The nodes share these settings, so the first node stands for all.
	readNodeFile := func(name string) []byte {
		text, _ := os.ReadFile(c.Path(c.LocalNodes()[0].Name, "etc", name)) // a missing file declares nothing
		return text
	}

	// Reconstruct what the nodes have: the wanted configuration, but with the accounts, shares and nats.conf from the
	// generated files.
	wanted := files.Items(inv)
	rendered := wanted.WithMetadata(nodeconf.DeclaredMetadata(c.renderedLists(c.LocalNodes()[0]))).WithNATSConf(string(readNodeFile(nodeconf.CommonConf)))
	return applied.Diff(rendered, wanted), nil
}

// reviewDraft comes before applying an inventory that a command such as `account add` has edited. It returns every
// change that the nodes would get. It asks for confirmation if the operator's files have other unapplied changes too,
// or if changes for leaf nodes would be disruptive.
func (c *Cluster) reviewDraft(ctx context.Context, draft *inventoryedit.Draft) ([]applied.Change, error) {
	inv, err := draft.File.Parse()
	if err != nil {
		return nil, err
	}
	changes, err := c.changesNotYetGenerated(inv)
	if err != nil {
		return nil, err
	}

	// The operator may also have edited nats.conf, which only `local up` applies. Each node keeps a copy of the last
	// nats.conf that it was healthy with. Create any copies that are missing, compare them, and leave such an edit out
	// with a warning.
	if err := c.ensureLastGoodNATSConfs(); err != nil {
		return nil, err
	}
	if len(c.lastGoodNATSConfsIfEdited()) > 0 {
		c.WarnAlways("this command does not apply your edit of nats.conf. To apply it: %s", c.WithDir("unibusctl local up"))
	}
	changes = c.withoutNATSConfEdit(changes)

	// Others returns the changes that don't come from this command's own edit.
	if len(draft.Edit.Others(changes)) > 0 {
		if err := c.confirmChanges(ctx, inv, changes); err != nil {
			return nil, err
		}
	}

	// The list so far has only accounts and shares. Add the inventory settings that the command edits.
	for _, edited := range draft.Edit.Changes {
		if edited.Item.Kind() == applied.Setting {
			changes = append(changes, edited)
		}
	}
	return changes, c.confirmLeafChanges(ctx, inv)
}

// withoutNATSConfEdit removes a pending edit of nats.conf from changes. Commands that edit the inventory reload all
// servers at once, so only Up applies such an edit.
func (c *Cluster) withoutNATSConfEdit(changes []applied.Change) []applied.Change {
	if len(c.lastGoodNATSConfsIfEdited()) == 0 {
		return changes
	}
	return slices.DeleteFunc(changes, isConfChange)
}

// confirmChanges shows the operator all pending changes and asks for confirmation. It returns an error if the changes
// are invalid or declined, or if the files changed while it was waiting for the answer.
func (c *Cluster) confirmChanges(ctx context.Context, inv *inventory.Inventory, changes []applied.Change) error {
	// Validate first, so that nobody confirms a change that is then rejected.
	if err := c.checkAccountChanges(ctx, inv); err != nil {
		return err
	}

	plan := []string{"The cluster's files contain other changes that were never applied. All of these will be applied together:"}
	for _, change := range changes {
		plan = append(plan, "- "+change.Text)
	}
	if err := c.ConfirmPlan(plan, "apply this?"); err != nil {
		return err
	}

	// Compute the changes again, in case the files were edited meanwhile. reviewDraft left out an edit of nats.conf, so
	// do the same.
	latest, err := c.changesNotYetGenerated(inv)
	if err == nil && !slices.Equal(c.withoutNATSConfEdit(latest), changes) {
		return operation.OutdatedPlanError()
	}
	return err
}

// applyAndAudit calls apply, and writes changes to the audit log. If the cluster has no quorum, it saves them for the
// next Up to write.
func (c *Cluster) applyAndAudit(ctx context.Context, changes []applied.Change, apply func() error) error {
	if hasQuorum := len(c.runningServers()) > len(c.Inventory.Nodes)/2; hasQuorum {
		return c.Log.At(c.OperatorEndpoints()).Record(ctx, applyAction, operation.Plan{Changes: applied.Texts(changes)}, apply)
	}
	if err := apply(); err != nil {
		return err
	}
	return c.auditLater(changes)
}

// auditLater saves changes in the state file, so that they can be written to the audit log once the cluster has started
// with them.
func (c *Cluster) auditLater(changes []applied.Change) error {
	if len(changes) == 0 || !localfile.Exists(c.Path(stateFile)) {
		return nil
	}
	c.state.Unaudited = append(c.state.Unaudited, applied.Texts(changes)...)
	return c.saveState()
}

// flushPendingAudit writes the changes saved by auditLater to the audit log. If that isn't possible, it only warns, and
// leaves them for the next start. The cluster must be running.
func (c *Cluster) flushPendingAudit(ctx context.Context) error {
	if len(c.state.Unaudited) == 0 {
		return nil
	}

	// Record calls the function only once the audit log has the attempt. So if Unaudited is still set afterwards, that
	// has failed.
	plan := operation.Plan{Changes: c.state.Unaudited, NeedsAudit: true}
	err := c.Log.At(c.OperatorEndpoints()).Record(ctx, applyAction, plan, func() error {
		c.state.Unaudited = nil
		return c.saveState()
	})

	if len(c.state.Unaudited) > 0 {
		c.WarnAlways("the audit log doesn't yet include the changes made while the cluster was stopped. " +
			"The next unibusctl local up will record them.")
		return nil
	}
	return err
}
