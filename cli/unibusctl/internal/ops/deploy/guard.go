package deploy

import (
	"fmt"
	"maps"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// readOperatorFiles sets d.wantedItems to the configuration in the operator's directory, as named items that can be
// compared with the nodes' record. Secrets, CAs and binaries are represented by digests. It sets d.seen to the items
// that the directory last saw on the nodes, from its "seen file". programs holds the binaries and units to install, or
// is nil.
func (d *deployment) readOperatorFiles(sources Sources, programs []remote.File) (err error) {
	if d.seen, err = applied.ReadSeen(d.inventory.Path); err != nil && !d.options.Overwrite {
		return err
	}

	items := d.configTexts.Items(d.inventory)
	items[applied.Templates.Item("")] = nodeconf.TemplatesDigest()

	secretDigests, err := nodeconf.SecretDigests(sources.Secrets)
	if err != nil {
		return err
	}
	for name, digest := range secretDigests {
		items[applied.Key.Item(name)] = digest
	}

	for _, name := range d.inventory.Backup.Secrets {
		secret, err := userfile.ReadFile(filepath.Join(sources.Secrets, nodeconf.OffsiteDir, name), userfile.MaxFileSize)
		if err != nil {
			return fmt.Errorf("cannot read a file listed in BACKUP_SECRETS: %w", err)
		}
		// The file may hold a password. Salt its digest with that of a random cluster secret, the xkey, so that nobody
		// can guess the password from the seen file.
		items[applied.Offsite.Item(name)] = applied.Digest(append(secret, secretDigests["xkey"]...))
	}

	// All systemd units share one item, so their digests are chained. They come in a fixed order.
	for _, f := range programs {
		item := itemForBinaryOrUnit(f.Name)
		items[item] = applied.Digest([]byte(items[item] + applied.Digest(f.Data)))
	}

	// Items that this run doesn't install, such as binaries, keep their recorded values.
	d.wantedItems, err = withCAs(d.record.Complete(items), pki.Dir(sources.PKI))
	return err
}

// itemForBinaryOrUnit returns the configuration item that covers the binary or systemd file at the given path on a node.
func itemForBinaryOrUnit(file string) applied.Item {
	if name := path.Base(file); programPaths[name] == file {
		return applied.Program.Item(name)
	}
	return applied.Program.Item("the systemd units")
}

// withCAs returns a copy of items that has the digests of the CA certificates in dir.
func withCAs(items applied.Items, dir pki.Dir) (applied.Items, error) {
	updated := maps.Clone(items)
	for _, ca := range pki.CAs() {
		bundle, err := userfile.ReadText(dir.CACert(ca))
		if err != nil {
			return nil, fmt.Errorf("cannot read a certificate: %w", err)
		}
		updated[applied.CA.Item(ca.Name())] = applied.Digest(bundle)
	}
	return updated, nil
}

// checkNoUnseenChanges returns an error if the run would undo a change that the operator's directory hasn't seen. That
// is either another operator's recorded change, or an unrecorded change to a node's files. --overwrite skips the check.
func (d *deployment) checkNoUnseenChanges(sources Sources) error {
	if d.options.Overwrite {
		return nil
	}

	// Binaries that the operator chose explicitly may be older than the installed ones.
	var explicitKinds []applied.Kind
	if sources.Bin != "" { // --bin was given
		explicitKinds = append(explicitKinds, applied.Program)
	}
	if undone := d.record.WouldUndo(d.wantedItems, d.seen, explicitKinds...); len(undone) > 0 {
		return d.undoError(undone)
	}

	for _, h := range d.selected {
		if files := h.externallyChangedFiles(sources.Bin != ""); len(files) > 0 {
			return bus.E(bus.Conflict, "this command would undo a change on %s that has no record in the change history. "+
				"The change may have been made with an older release. The affected files are: %s",
				h.Name, nodes.NameFirst(files, len(files))).
				WithHint("see the difference with unibusctl deploy plan. Make the same change in your files, " +
					"or discard it with --overwrite")
		}
	}
	return nil
}

// checkNoUnseenAddressChanges returns an error if the operator's inventory would undo a recorded change to the nodes'
// names or addresses, which go into certificates. It counts only changes that the operator's directory hasn't seen,
// according to its "seen file". It doesn't need the secrets or the PKI directory.
func (d *deployment) checkNoUnseenAddressChanges() error {
	if d.options.Overwrite {
		return nil
	}
	d.seen, _ = applied.ReadSeen(d.inventory.Path) // a corrupt seen file counts as having seen nothing
	if undone := d.record.UndoneNames(d.configTexts.Items(d.inventory), d.seen); len(undone) > 0 {
		return d.undoError(undone)
	}
	return nil
}

// undoError returns the error for a run that would undo changes that the operator's directory hasn't seen. Its hint
// explains how to update the directory, depending on the kinds of change.
func (d *deployment) undoError(undone []applied.Change) error {
	undoesAny := func(kinds ...applied.Kind) bool {
		return slices.ContainsFunc(undone, func(c applied.Change) bool { return slices.Contains(kinds, c.Item.Kind()) })
	}

	var remedies []string
	if undoesAny(applied.Account, applied.Share, applied.Node, applied.Setting, applied.NATSConf, applied.Rollback) {
		remedies = append(remedies, "get the newer files with git pull or unibusctl cluster fetch")
	}
	if undoesAny(applied.Key, applied.CA, applied.Offsite) {
		remedies = append(remedies, "get the newer keys with unibusctl recovery use FILE")
	}
	if undoesAny(applied.Program, applied.Templates) {
		remedies = append(remedies, "use the release that the nodes run")
	}

	// The %s is the revision that made the change. A list of the changes follows it.
	problem := "your cluster directory is out of date: it has not seen %s, and would undo it"
	if d.seen == nil {
		problem = "this directory does not say what it has seen of the cluster's change history, so your files may be outdated. It differs from %s"
	}
	return bus.E(bus.Conflict, problem+": %s", d.record.LastChangeOf(undone), strings.Join(applied.Texts(undone), "; ")).
		WithHint("%s. If you mean to undo it: unibusctl cluster apply --overwrite", bus.ShellLiteral(strings.Join(remedies, ", and ")))
}

// externallyChangedFiles returns the paths of the files on the node that this run would overwrite, although something
// else has changed them since they were installed. Overwriting those might undo another operator's work.
// areBinariesChosen means that the operator selected the binaries explicitly.
func (h *host) externallyChangedFiles(areBinariesChosen bool) (paths []string) {
	if h.probe == nil {
		return nil
	}
	for _, c := range h.probe.Changes {
		// Edited returns whether a file was edited by hand, and whether it has the header of a generated file. Ask that
		// about the new version and the one on the node.
		_, isNewGenerated := nodeconf.Edited(c.Data)
		isOldEdited, isOldGenerated := nodeconf.Edited(h.installedFiles[c.Name])

		// The first four cases are the files that are safe to overwrite.
		switch {
		case c.Action != "replace" || !slices.Contains(h.drifted, c.Target.Path): // not being replaced, or not changed by anything else
		case isNewGenerated && (isOldEdited || !isOldGenerated): // a manual edit isn't protected, because the header warns that edits are overwritten
		case slices.Contains(pki.LeafFiles(), c.Name): // a node certificate; if it was newer, we have already adopted it
		case path.IsAbs(c.Name) && areBinariesChosen: // a binary or unit (only those have absolute names) that the operator asked for
		default:
			paths = append(paths, c.Target.Path)
		}
	}
	return paths
}
