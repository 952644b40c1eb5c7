package apply

import (
	"context"
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/inventoryedit"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/ops/local/proc"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
	"unibus.internal/internal/control/admin"
)

// Editor edits the inventory of a local cluster. It implements inventoryedit.Cluster.
type Editor struct {
	*local.Cluster
	IsInUse bool // commands find this cluster without flags, for example through the profile
}

// Change lets edit modify a draft of the inventory, asks for any confirmations that are needed, and applies the result.
// It returns once every running server has the change.
func (e *Editor) Change(ctx context.Context, edit func(*inventoryedit.Draft) error) error {
	return e.WithLock(ctx, func() error {
		if err := e.checkAllNodesLocal(); err != nil {
			return err
		}
		if err := e.Conversion().CheckConverted(ctx); err != nil {
			return err
		}

		e.Invoked().Heading = e.Inventory.Heading()

		// Release the cluster's lock while waiting for the operator to answer a question.
		e.Invoked().AroundQuestion = func(ask func() error) error { return e.AskUnlocked(ctx, ask) }
		defer func() { e.Invoked().AroundQuestion = nil }()

		WarnOfEditedShares(e.Cluster)
		draft, err := inventoryedit.Edit(e.Console, e, e.Inventory.Path, edit)
		if err != nil {
			return err
		}
		if err := e.applyDraft(ctx, draft); err != nil {
			return err
		}

		rollout.WarnOfDeletions(ctx, e.Console, endpoints(e.Cluster), nodeNames(e.RunningServers()), draft.AddedShares())
		e.warnOfSpace(draft.Before)
		return nil
	})
}

// applyDraft checks an edited inventory, has the operator confirm it if necessary, and then saves and applies it.
func (e *Editor) applyDraft(ctx context.Context, draft *inventoryedit.Draft) (err error) {
	if e.Inventory, err = draft.File.Parse(); err != nil {
		e.Inventory = draft.Before
		return err
	}
	e.AcceptAccounts(draft.KeepsAccessOf)

	change, err := e.prepareAndConfirm(ctx, draft)
	if err != nil {
		e.Inventory = draft.Before
		return err
	}

	// The changes have only accounts and shares so far. Add the inventory settings that the command edits.
	for _, edited := range draft.Edit.Changes {
		if edited.Item.Kind() == applied.Setting {
			change.changes = append(change.changes, edited)
		}
	}
	return change.run(ctx, draft.File.Save)
}

// prepareAndConfirm plans the change to the draft, and asks the operator whatever has to be asked. It validates first,
// so that nobody confirms a change that is then rejected.
func (e *Editor) prepareAndConfirm(ctx context.Context, draft *inventoryedit.Draft) (*edit, error) {
	change, err := prepareEdit(ctx, e.Cluster)
	if err != nil {
		return nil, err
	}
	if len(e.ServerConfs().LastGoodNATSConfsIfEdited()) > 0 {
		e.WarnAlways("this command does not apply your edit of nats.conf. To apply it: %s", e.WithDir("unibusctl local up"))
	}

	if err := e.confirmRemovals(draft); err != nil {
		return nil, err
	}
	lines := slices.Concat(describeOtherChanges(draft, change.changes), change.describeDisruption())
	if len(lines) > 0 {
		if err := e.ConfirmPlan(lines, "apply this?"); err != nil {
			return nil, err
		}
	}
	if e.Invoked().Yes || (len(lines) == 0 && !slices.ContainsFunc(change.changes, isRemoval)) {
		return change, nil
	}

	// The files may have been edited during the questions, and applications may have created streams.
	latest, err := prepareEdit(ctx, e.Cluster)
	if err == nil && !slices.Equal(latest.changes, change.changes) {
		return nil, operation.OutdatedPlanError()
	}
	return latest, err
}

func isRemoval(c applied.Change) bool { return c.Effect == applied.Ends }

// describeOtherChanges lists all changes for the operator to confirm, if some don't come from the draft's own edit.
func describeOtherChanges(draft *inventoryedit.Draft, changes []applied.Change) []string {
	if len(draft.Edit.Others(changes)) == 0 {
		return nil
	}
	lines := []string{"The cluster's files contain other changes that were never applied. All of these will be applied together:"}
	for _, change := range changes {
		lines = append(lines, "- "+change.Text)
	}
	return lines
}

// Regenerate renders the nodes' configuration again and makes the running servers load it. It changes nothing if the
// inventory has edits that were never applied.
func (e *Editor) Regenerate(ctx context.Context) error {
	return e.WithLock(ctx, func() error {
		if err := e.checkAllNodesLocal(); err != nil {
			return err
		}
		pending, err := PendingChanges(e.Cluster)
		if err != nil {
			return err
		}
		if len(pending) > 0 || e.HasWithheldAccounts() {
			return bus.E(bus.Conflict, "the cluster's files in %s have changes that were never applied", e.ShortDir())
		}

		change, err := prepareEdit(ctx, e.Cluster)
		if err != nil {
			return err
		}
		change.changes = []applied.Change{{Item: applied.Templates.Item(""), Effect: applied.Alters, Text: "update the generated files"}}
		return change.run(ctx, func() error { return nil }) // the inventory file is unchanged
	})
}

// checkAllNodesLocal returns an error unless the cluster exists, and none of its nodes has moved to another host.
func (e *Editor) checkAllNodesLocal() error {
	if e.Inventory == nil {
		return e.NoClusterError()
	}
	if len(e.LocalNodes()) < len(e.Inventory.Nodes) {
		return bus.E(bus.Conflict, "nodes of the local cluster in %s have moved to separate hosts, "+
			"which this command cannot configure", e.Dir).
			WithHint("make the change in the inventory of the three-host cluster instead. See unibusctl help declare-accounts")
	}
	return nil
}

// Loaded returns the accounts and shares that the running servers have loaded.
func (e *Editor) Loaded(ctx context.Context) (loaded inventory.AccountRows, err error) {
	for _, n := range e.RunningServers() {
		varz, err := local.ReadVarz(ctx, n)
		if err != nil {
			return loaded, bus.E(bus.Unavailable, "nats-server on node %s did not report its accounts and shares: %w", n.Name, err).
				WithHint("%s", e.WithDir("unibusctl local status"))
		}
		loaded.AddLoaded(varz.Metadata)
	}
	return loaded, nil
}

// OpenRecords implements inventoryedit.Cluster.
func (e *Editor) OpenRecords(ctx context.Context) (*admin.Live, error) {
	if len(e.RunningServers()) == 0 {
		return nil, bus.E(bus.Unavailable, "the cluster isn't running")
	}
	return e.Live(ctx, e.OperatorEndpoints())
}

// Command returns the unibusctl command line that runs the given subcommand on this cluster.
func (e *Editor) Command(words string) bus.ShellLiteral {
	if e.IsInUse {
		return bus.ShellLiteral(dialog.Program + " " + words)
	}
	return bus.ShellLiteral(dialog.Program + " " + words + bus.Command(" --inventory %s", e.InventoryFile()))
}

// confirmRemovals asks for confirmation of each share and account that the edited inventory d removes. It returns an
// error if the operator declines, or if a removed account may have streams on a stopped node.
func (e *Editor) confirmRemovals(d *inventoryedit.Draft) error {
	for _, s := range inventory.SharesNotIn(d.Shares, d.Before.Shares) {
		if err := e.Confirm(fmt.Sprintf("end the share %q?", s)); err != nil {
			return err
		}
	}

	// Go through the accounts that d no longer has.
	for _, name := range slices.DeleteFunc(d.Before.AccountNames(), d.Has) {
		for _, n := range e.LocalNodes() {
			if !e.IsRunning(n.Name, local.NATSServer) { // only a running server knows its memory streams
				return bus.E(bus.Unavailable, "account %s cannot be removed while %s is stopped, because the account may have streams on that node",
					name, n.Name).
					WithHint("%s", e.WithDir("unibusctl local up"))
			}
		}

		if err := e.Confirm(fmt.Sprintf("remove account %s, and close its connections?", name)); err != nil {
			return err
		}
	}
	return nil
}

// warnOfSpace warns if the accounts' disk limits have been raised since before, and exceed the free space on this host,
// which stores all replicas.
func (e *Editor) warnOfSpace(before *inventory.Inventory) {
	earlierGB, _ := inventory.AccountsSpace(before.Accounts)
	diskGB, _ := inventory.AccountsSpace(e.Inventory.Accounts)
	if freeGB, isKnown := proc.FreeDiskGB(e.Dir); isKnown && diskGB > max(earlierGB, freeGB) {
		e.Infof("WARNING: the accounts may store %d GiB, but the disk that holds %s has only %d GiB free", diskGB, e.ShortDir(), freeGB)
	}
}
