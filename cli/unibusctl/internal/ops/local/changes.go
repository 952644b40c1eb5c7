package local

import (
	"context"
	"os"
	"slices"

	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/inventoryedit"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/term"
)

// applyAction is the action under which three machines audit the same changes.
const applyAction = "cluster.apply"

// unrenderedChanges returns how the accounts and shares of inv, and nats.conf, differ from the configuration of the nodes.
func (c *Cluster) unrenderedChanges(inv *inventory.Inventory) ([]applied.Change, error) {
	hasNeverRun := !term.Exists(c.path(stateFile))
	if hasNeverRun || len(c.localNodes()) == 0 {
		return nil, nil
	}
	files, err := applied.ReadFiles(inv.Path)
	if err != nil {
		return nil, err
	}
	read := func(name string) []byte {
		text, _ := os.ReadFile(c.path(c.localNodes()[0].Name, "etc", name)) // a missing file declares nothing
		return text
	}
	wanted := files.Items(inv)
	rendered := wanted.WithMetadata(nodeconf.DeclaredMetadata(read(nodeconf.NodeConf))).WithNATSConf(string(read(nodeconf.CommonConf)))
	return applied.Diff(rendered, wanted), nil
}

// planDraft returns all that a draft changes on the nodes. It asks if that is more than the command's own edit.
func (c *Cluster) planDraft(ctx context.Context, d *inventoryedit.Draft) ([]applied.Change, error) {
	inv, err := d.File.Parse()
	if err != nil {
		return nil, err
	}
	changes, err := c.unrenderedChanges(inv)
	if err != nil {
		return nil, err
	}
	if err := c.adoptRunningConfs(); err != nil {
		return nil, err
	}
	if len(c.outdatedConfs()) > 0 {
		c.WarnAlways("this command does not apply your edit of nats.conf. To apply it: %s", c.withDir("unibusctl local up"))
	}
	changes = c.withoutHeldConf(changes)
	if len(d.Edit.Others(changes)) > 0 {
		if err := c.confirmChanges(ctx, inv, changes); err != nil {
			return nil, err
		}
	}
	for _, own := range d.Edit.Changes {
		if own.Item.Kind() == applied.Setting {
			changes = append(changes, own)
		}
	}
	return changes, c.confirmLeaves(ctx, inv)
}

// withoutHeldConf leaves out an edit of nats.conf. A draft reloads all servers at once, so only Up applies such an edit.
func (c *Cluster) withoutHeldConf(changes []applied.Change) []applied.Change {
	if len(c.outdatedConfs()) == 0 {
		return changes
	}
	return slices.DeleteFunc(changes, isConfChange)
}

func (c *Cluster) confirmChanges(ctx context.Context, inv *inventory.Inventory, changes []applied.Change) error {
	// Nobody should confirm what is then refused.
	if err := c.checkDeclarations(ctx, inv); err != nil {
		return err
	}
	plan := []string{"The cluster's files contain other changes that were never applied. All of these will be applied together:"}
	for _, change := range changes {
		plan = append(plan, "- "+change.Text)
	}
	if err := c.ConfirmPlan(plan, "apply this?"); err != nil {
		return err
	}
	now, err := c.unrenderedChanges(inv)
	if err == nil && !slices.Equal(c.withoutHeldConf(now), changes) {
		return operation.OutdatedPlanError()
	}
	return err
}

// audit makes changes by calling apply, and writes them to the audit log. Without a quorum, the next Up writes them.
func (c *Cluster) audit(ctx context.Context, changes []applied.Change, apply func() error) error {
	if hasQuorum := len(c.runningServers()) > len(c.inventory.Nodes)/2; hasQuorum {
		return c.Log.At(c.opsReach()).Record(ctx, applyAction, operation.Plan{Changes: applied.Texts(changes)}, apply)
	}
	if err := apply(); err != nil {
		return err
	}
	return c.auditLater(changes)
}

// auditLater keeps changes until the cluster has started with them.
func (c *Cluster) auditLater(changes []applied.Change) error {
	if len(changes) == 0 || !term.Exists(c.path(stateFile)) {
		return nil
	}
	c.state.Unaudited = append(c.state.Unaudited, applied.Texts(changes)...)
	return c.saveState()
}

// auditStart writes the changes of auditLater. The cluster must be running.
func (c *Cluster) auditStart(ctx context.Context) error {
	if len(c.state.Unaudited) == 0 {
		return nil
	}
	plan := operation.Plan{Changes: c.state.Unaudited, NeedsAudit: true}
	err := c.Log.At(c.opsReach()).Record(ctx, applyAction, plan, func() error {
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
