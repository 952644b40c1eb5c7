package deploy

import (
	"context"
	"maps"
	"slices"

	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

// PlanCertificates completes the plan of makePlan, which copies the certificates of dir to the nodes. It first refuses a directory
// whose CAs or nodes have been replaced. The returned plan also records what has changed, even if it fails halfway.
func PlanCertificates(
	ctx context.Context, c *term.Console, o Options, dir pki.Dir, makePlan func(context.Context) (operation.Plan, error),
) (operation.Plan, error) {
	d, err := newDeployment(c, o)
	if err == nil {
		err = d.prepareCertificates(ctx, dir)
	}
	if err == nil {
		err = d.checkOwnClock(ctx)
	}
	if err != nil {
		return operation.Plan{}, err
	}
	plan, err := makePlan(ctx)
	change := plan.Act
	plan.Act = func(ctx context.Context, lock remote.Lock) error {
		err := change(ctx, lock)
		if err := d.recordCertificates(ctx, lock, dir, err == nil); err != nil {
			c.WarnAlways("the certificate change could not be recorded on all nodes: %v", err)
		}
		return err
	}
	return plan, err
}

func (d *deployment) prepareCertificates(ctx context.Context, dir pki.Dir) error {
	if err := d.readNodes(ctx); err != nil {
		return err
	}
	if err := d.checkNamesSeen(); err != nil {
		if d.seen != nil {
			return err
		}
		d.WarnAlways("%v", err) // scripts from before the records have no such file
	}
	if err := d.checkCAsAreCurrent(dir); err != nil {
		return err
	}
	return d.adoptCertificates(dir)
}

func (d *deployment) checkCAsAreCurrent(dir pki.Dir) error {
	if d.record == nil {
		return nil
	}
	wanted, err := withCAs(d.record.Items, dir)
	if err != nil {
		return nil // the change says better what the directory lacks
	}
	// The stages of a rotation check their own order, so only a return to former CAs is left to refuse.
	d.seen = applied.SeenOf(d.record.Items)
	if undone := d.record.Undone(wanted, d.seen); len(undone) > 0 {
		return d.undoError(undone)
	}
	return nil
}

func (d *deployment) recordCertificates(ctx context.Context, lock remote.Lock, dir pki.Dir, isComplete bool) error {
	var changes []applied.Change
	for _, h := range d.reached() {
		files, err := h.Read(ctx, pki.LeafFiles()...)
		isNew := func(name string) bool { return !slices.Equal(files[name], h.present[name]) }
		if err == nil && slices.ContainsFunc(pki.LeafFiles(), isNew) {
			changes = append(changes, certificatesChange(h.Host))
		}
	}
	if d.record == nil {
		return nil
	}
	items := maps.Clone(d.record.Items)
	if current, err := withCAs(items, dir); err == nil && isComplete { // the CAs of a refused run may be foreign ones
		items = current
	}
	changes = append(changes, applied.Diff(d.record.Items, items)...)
	if len(changes) == 0 {
		return nil
	}
	d.seen, _ = applied.ReadSeen(d.inventory.Path) // a damaged file stays as it is
	return d.amendRecord(ctx, lock, items, changes)
}

func certificatesChange(h *remote.Host) applied.Change {
	return applied.Change{Item: applied.Item("certificates " + h.Name), Effect: applied.Alters, Text: "replace the certificates of " + h.Name}
}
