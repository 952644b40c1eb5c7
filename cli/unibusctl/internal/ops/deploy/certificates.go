package deploy

import (
	"context"
	"maps"
	"slices"

	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

// ChangeCertificates calls change, which copies the certificates of dir to the nodes, under the lock. It refuses a directory
// whose CAs or nodes have been replaced, and records what has changed, also if change fails halfway.
func ChangeCertificates(ctx context.Context, c *term.Console, o Options, dir pki.Dir, change func(context.Context) error) error {
	d, err := newDeployment(c, o)
	if err != nil {
		return err
	}
	ctx, unlock, err := d.lockIf(ctx, c.Yes)
	if err != nil {
		return err
	}
	defer unlock()
	if err := d.readNodes(ctx); err != nil {
		return err
	}
	if err := d.checkNamesSeen(); err != nil {
		if d.seen != nil {
			return err
		}
		c.WarnAlways("%v", err) // scripts from before the records have no such file
	}
	if err := d.checkCAsAreCurrent(dir); err != nil {
		return err
	}
	if err := d.adoptCertificates(dir); err != nil {
		return err
	}
	err = change(ctx)
	if c.Yes {
		if err := d.recordCertificates(ctx, dir, err == nil); err != nil {
			c.WarnAlways("the change of certificates is not recorded on all nodes: %v", err)
		}
	}
	return err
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

func (d *deployment) recordCertificates(ctx context.Context, dir pki.Dir, isComplete bool) error {
	var changes []applied.Change
	for _, h := range d.reached() {
		files, err := h.Read(ctx, pki.LeafFiles()...)
		isNew := func(name string) bool { return !slices.Equal(files[name], h.present[name]) }
		if err == nil && slices.ContainsFunc(pki.LeafFiles(), isNew) {
			changes = append(changes, certificatesChange(h.Host))
		}
	}
	defer func() { d.audit(ctx, changes) }()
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
	return d.amendRecord(ctx, items, changes)
}

func certificatesChange(h *remote.Host) applied.Change {
	return applied.Change{Item: applied.Item("certificates " + h.Name), Effect: applied.Alters, Text: "replace the certificates of " + h.Name}
}
