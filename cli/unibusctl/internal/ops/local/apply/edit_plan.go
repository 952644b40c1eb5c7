package apply

import (
	"context"
	"fmt"
	"slices"

	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
)

// edit is a checked change to the cluster's inventory that hasn't been applied yet.
type edit struct {
	*driver
	rollout *rollout.Rollout // nil if no server is running
}

// prepareEdit checks and plans the change from the nodes' files to c.Inventory. The nodes keep the nats.conf that they
// have. The caller must hold the cluster's lock.
func prepareEdit(ctx context.Context, c *local.Cluster) (*edit, error) {
	if err := c.ServerConfs().EnsureConfCopies(); err != nil {
		return nil, err
	}
	if err := CheckInventory(ctx, c); err != nil {
		return nil, err
	}
	changes, err := PendingChanges(c)
	if err != nil {
		return nil, err
	}

	d := &driver{Cluster: c, changes: changes, keptNATSConfs: c.ServerConfs().LastGoodNATSConfsIfEdited(), isInventoryOnly: true}
	if len(d.keptNATSConfs) > 0 {
		d.changes = slices.DeleteFunc(changes, IsNATSConfChange)

		// The next start loads the edited nats.conf, so the inventory has to work with that too.
		if err := (&driver{Cluster: c}).review(ctx); err != nil {
			return nil, err
		}
	}
	if len(c.RunningServers()) == 0 {
		return &edit{driver: d}, d.checkWhileStopped(ctx)
	}

	r, err := d.plan(ctx)
	if err != nil {
		return nil, err
	}
	return &edit{driver: d, rollout: r}, c.ServerConfs().CheckNoLocalConfEdit()
}

// checkWhileStopped returns an error if a cluster without running servers must not start with the wanted files.
func (d *driver) checkWhileStopped(ctx context.Context) error {
	if err := d.CheckNewAccounts(ctx, d.Inventory); err != nil {
		return err
	}
	return d.review(ctx)
}

// describeDisruption returns the lines for the operator to confirm if the edit restarts servers, or disconnects an
// account's leaf nodes.
func (e *edit) describeDisruption() (lines []string) {
	if e.restarts() {
		lines = append(lines, "The nodes will restart one at a time, and their clients will reconnect.")
		for _, step := range e.rollout.Plan.Steps {
			if len(step.Restart) > 0 {
				lines = append(lines, fmt.Sprintf("- %s: %s", step.Node, step.Why))
			}
		}
		for _, warning := range e.rollout.Plan.Warnings {
			lines = append(lines, "WARNING: "+warning)
		}
	}

	withLeaves := renderedAccountRows(e.Cluster).LeafAccounts()
	for _, a := range e.Inventory.Accounts {
		if !a.AllowsLeaves && slices.Contains(withLeaves, a.Name) {
			lines = append(lines, fmt.Sprintf("The leaf nodes of account %s will be disconnected.", a.Name))
		}
	}
	return lines
}

func (e *edit) restarts() bool { return e.rollout != nil && hasRestarts(e.rollout.Plan) }

// run calls save to store the inventory, applies the edit, and audits it. It may release the cluster's lock.
func (e *edit) run(ctx context.Context, save func() error) error {
	e.AcceptAccounts(e.Inventory.AccountNames()) // prepareEdit has checked them

	if e.rollout == nil { // the next start loads the files
		if err := save(); err != nil {
			return err
		}
		if err := e.Install(ctx); err != nil {
			return err
		}
		return AuditLater(e.Cluster, e.changes)
	}

	return audit(ctx, e.Cluster, applied.Texts(e.changes), func() error {
		if err := save(); err != nil {
			return err
		}
		if e.restarts() {
			e.ReleaseLock() // a supervisor needs it to start the servers
		}
		return e.driver.run(ctx, e.rollout)
	})
}
