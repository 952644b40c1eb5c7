package deploy

import (
	"context"
	"fmt"
	"maps"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

// readDirectory finds out what the operator's directory wants, and what it has seen. programs are those for all nodes, or nil.
func (d *deployment) readDirectory(sources Sources, programs []remote.File) (err error) {
	if d.seen, err = applied.ReadSeen(d.inventory.Path); err != nil && !d.options.Overwrite {
		return err
	}
	items := d.configTexts.Items(d.inventory)
	items[applied.Templates.Item("")] = nodeconf.TemplatesDigest()
	secrets, err := nodeconf.SecretDigests(sources.Secrets)
	if err != nil {
		return err
	}
	for name, digest := range secrets {
		items[applied.Key.Item(name)] = digest
	}
	for _, name := range d.inventory.Backup.Secrets {
		secret, err := bus.ReadFile(filepath.Join(sources.Secrets, nodeconf.OffsiteDir, name), bus.MaxFileSize)
		if err != nil {
			return fmt.Errorf("cannot read a file listed in BACKUP_SECRETS: %w", err)
		}
		// It may be a password, which nobody must be able to guess from the seen file.
		items[applied.Offsite.Item(name)] = applied.Digest(append(secret, secrets["xkey"]...))
	}
	for _, f := range programs { // units come in a fixed order
		item := programItem(f.Name)
		items[item] = applied.Digest([]byte(items[item] + applied.Digest(f.Data)))
	}
	d.wantedItems, err = withCAs(d.record.Complete(items), pki.Dir(sources.PKI))
	return err
}

// programItem returns the item to which a program or unit on a node belongs.
func programItem(file string) applied.Item {
	if name := path.Base(file); programPaths[name] == file {
		return applied.Program.Item(name)
	}
	return applied.Program.Item("the systemd units")
}

func withCAs(items applied.Items, dir pki.Dir) (applied.Items, error) {
	with := maps.Clone(items)
	for _, ca := range pki.CAs() {
		bundle, err := bus.ReadText(dir.CACert(ca))
		if err != nil {
			return nil, fmt.Errorf("cannot read a certificate: %w", err)
		}
		with[applied.CA.Item(ca.Name())] = applied.Digest(bundle)
	}
	return with, nil
}

// CheckSeen returns the error with which Stage would refuse to undo a recorded change. It does without the nodes that do not answer.
func CheckSeen(ctx context.Context, c *term.Console, o Options, sources Sources) error {
	d, err := newDeployment(c, o)
	if err != nil {
		return err
	}
	if err := d.readNodes(ctx); err != nil {
		return err
	}
	if err := d.readDirectory(sources, nil); err != nil {
		return err
	}
	return d.checkSeen(sources)
}

// checkSeen returns an error if the run would undo a change that the directory has not seen, whether that is recorded or not.
func (d *deployment) checkSeen(sources Sources) error {
	if d.options.Overwrite {
		return nil
	}
	var chosen []applied.Kind
	if sources.Bin != "" {
		chosen = append(chosen, applied.Program)
	}
	if undone := d.record.Undone(d.wantedItems, d.seen, chosen...); len(undone) > 0 {
		return d.undoError(undone)
	}
	for _, h := range d.selected {
		if files := h.foreignChanges(sources.Bin != ""); len(files) > 0 {
			return bus.E(bus.Conflict, "this command would undo a change on %s that has no record in the change history. "+
				"The change may have been made with an older release. The affected files are: %s",
				h.Name, nodes.NameFirst(files, len(files))).
				WithHint("see the difference with unibusctl deploy plan. Make the same change in your files, " +
					"or discard it with --overwrite")
		}
	}
	return nil
}

// checkNamesSeen is the part of checkSeen about the names in certificates. It needs only the inventory.
func (d *deployment) checkNamesSeen() error {
	if d.options.Overwrite {
		return nil
	}
	d.seen, _ = applied.ReadSeen(d.inventory.Path) // a damaged file vouches for nothing
	if undone := d.record.UndoneNames(d.configTexts.Items(d.inventory), d.seen); len(undone) > 0 {
		return d.undoError(undone)
	}
	return nil
}

func (d *deployment) undoError(undone []applied.Change) error {
	has := func(kinds ...applied.Kind) bool {
		return slices.ContainsFunc(undone, func(c applied.Change) bool { return slices.Contains(kinds, c.Item.Kind()) })
	}
	var ways []string
	if has(applied.Account, applied.Share, applied.Node, applied.Setting, applied.NATSConf, applied.Rollback) {
		ways = append(ways, "get the newer files with git pull or unibusctl cluster fetch")
	}
	if has(applied.Key, applied.CA, applied.Offsite) {
		ways = append(ways, "get the newer keys with unibusctl recovery use FILE")
	}
	if has(applied.Program, applied.Templates) {
		ways = append(ways, "use the release that the nodes run")
	}
	problem := "your cluster directory is out of date: it has not seen %s, and would undo it"
	if d.seen == nil {
		problem = "this directory does not say what it has seen of the cluster's change history, so your files may be outdated. It differs from %s"
	}
	return bus.E(bus.Conflict, problem+": %s", d.record.LastChangeOf(undone), strings.Join(applied.Texts(undone), "; ")).
		WithHint("%s. If you mean to undo it: unibusctl cluster apply --overwrite", bus.ShellLiteral(strings.Join(ways, ", and ")))
}

// foreignChanges returns the files that the run would replace although another program has installed them.
func (h *host) foreignChanges(areProgramsChosen bool) (paths []string) {
	if h.probe == nil {
		return nil
	}
	for _, c := range h.probe.Changes {
		_, isGenerated := nodeconf.Edited(c.Data)
		isEdited, hasHeader := nodeconf.Edited(h.present[c.Name])
		switch {
		case c.Action != "replace" || !slices.Contains(h.drifted, c.Target.Path):
		case isGenerated && (isEdited || !hasHeader): // its first line says that edits are overwritten
		case slices.Contains(pki.LeafFiles(), c.Name): // a newer one has been adopted
		case path.IsAbs(c.Name) && areProgramsChosen:
		default:
			paths = append(paths, c.Target.Path)
		}
	}
	return paths
}
