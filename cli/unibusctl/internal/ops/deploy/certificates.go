package deploy

import (
	"context"
	"maps"
	"slices"

	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// PlanCertificates returns the plan from makePlan, which copies the certificates in dir to the nodes, with checks and
// bookkeeping added. It first rejects a directory with outdated CAs or node addresses, and a wrong local clock. The
// returned plan also adds the certificate changes to the nodes' record of applied changes, even if it fails halfway.
func PlanCertificates(
	ctx context.Context, c dialog.Console, o Options, dir pki.Dir, makePlan func(context.Context) (operation.Plan, error),
) (operation.Plan, error) {
	d, err := newDeployment(c, o)
	if err != nil {
		return operation.Plan{}, err
	}
	if err := d.prepareCertificates(ctx, dir); err != nil {
		return operation.Plan{}, err
	}
	if err := d.checkLocalClock(ctx); err != nil {
		return operation.Plan{}, err
	}

	plan, err := makePlan(ctx)
	copyCertificates := plan.Act
	plan.Act = func(ctx context.Context, lock remote.Lock) error {
		err := copyCertificates(ctx, lock)
		if err := d.recordCertificates(ctx, lock, dir, err == nil); err != nil { // the last argument says that the copy succeeded
			c.WarnAlways("the certificate change could not be recorded on all nodes: %v", err)
		}
		return err
	}
	return plan, err
}

// prepareCertificates reads the nodes' state, and checks that the operator's inventory and PKI directory dir aren't
// outdated. It then copies any newer node certificates into dir.
func (d *deployment) prepareCertificates(ctx context.Context, dir pki.Dir) error {
	if err := d.readNodes(ctx); err != nil {
		return err
	}

	// The seen file (d.seen) records what the operator's directory last saw on the nodes. Reject node addresses that
	// have changed since.
	if err := d.checkNoUnseenAddressChanges(); err != nil {
		if d.seen != nil {
			return err
		}

		// Only warn if the directory has no seen file, as with scripts that predate those files.
		d.WarnAlways("%v", err)
	}

	if err := d.checkCAsAreCurrent(dir); err != nil {
		return err
	}
	return d.adoptCertificates(dir)
}

// checkCAsAreCurrent returns an error if dir holds a CA that the cluster has since replaced. Issuing certificates from
// it would undo the replacement.
func (d *deployment) checkCAsAreCurrent(dir pki.Dir) error {
	if d.record == nil {
		return nil
	}

	// wanted is the cluster's recorded configuration, with the CAs from dir.
	wanted, err := withCAs(d.record.Items, dir)
	if err != nil {
		return nil // the certificate command itself explains better what is missing
	}
	// The comparison below objects to two things: changing an item whose recorded value the operator hasn't seen, and
	// returning to an earlier value. Only the second matters here, because a CA rotation checks the order of its own
	// stages. So declare every recorded item as seen, which also holds for the rest of this run.
	d.seen = applied.SeenOf(d.record.Items)
	if outdated := d.record.WouldUndo(wanted, d.seen); len(outdated) > 0 {
		return d.undoError(outdated)
	}
	return nil
}

// recordCertificates adds a revision to the nodes' record of applied changes, listing the nodes whose certificates were
// replaced. If succeeded is set, it also records the CAs in dir. It does nothing if the cluster has no record or
// nothing changed.
func (d *deployment) recordCertificates(ctx context.Context, lock remote.Lock, dir pki.Dir, succeeded bool) error {
	var changes []applied.Change
	for _, h := range d.reachableNodes() {
		files, err := h.Read(ctx, pki.LeafFiles()...)
		hasChanged := func(name string) bool { return !slices.Equal(files[name], h.installedFiles[name]) }
		if err == nil && slices.ContainsFunc(pki.LeafFiles(), hasChanged) {
			changes = append(changes, certificatesChange(h.Host))
		}
	}

	// Read the record again, because the rollback of a staged nats.conf adds a revision.
	if err := d.readNodes(ctx); err != nil || d.record == nil {
		return err
	}

	// Update the recorded CAs from dir, but only after a success, because the CAs of a rejected run may belong to
	// another cluster.
	items := maps.Clone(d.record.Items)
	if current, err := withCAs(items, dir); err == nil && succeeded {
		items = current
	}
	changes = append(changes, applied.Diff(d.record.Items, items)...)
	if len(changes) == 0 {
		return nil
	}

	d.seen, _ = applied.ReadSeen(d.inventory.Path) // a corrupt seen file is left as it is
	return d.amendRecord(ctx, lock, items, changes)
}

func certificatesChange(h *remote.Host) applied.Change {
	return applied.Change{Item: applied.Item("certificates " + h.Name), Effect: applied.Alters, Text: "replace the certificates of " + h.Name}
}
