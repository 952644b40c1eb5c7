package deploy

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"

	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
)

// Changes lists how the wanted configuration differs from the record of applied changes, followed by any further
// differences found on the nodes. loaded holds each running server's metadata by node name, and may be nil.
func (d *deployment) Changes(loaded map[string]map[string]string) []applied.Change {
	var fromRecord, fromNodes []applied.Change
	if d.record != nil {
		fromRecord = append(d.diffToWanted(d.record.Items), d.backupChanges(d.record)...)
	}

	nodesWithChange := map[applied.Change][]string{}
	for _, h := range d.reachableNodes() {
		for _, c := range d.changesOn(h, loaded[h.Name]) {
			if nodesWithChange[c] == nil && !slices.Contains(fromRecord, c) {
				fromNodes = append(fromNodes, c)
			}
			nodesWithChange[c] = slices.Compact(append(nodesWithChange[c], h.Name))
		}
	}

	// If a change affects only some nodes, name them, unless its text already does.
	for i, c := range fromNodes {
		namesNode := strings.HasSuffix(c.Text, " "+nodesWithChange[c][0])
		if len(nodesWithChange[c]) < len(d.reachableNodes()) && !namesNode {
			fromNodes[i].Text += fmt.Sprintf(" (on %s)", strings.Join(nodesWithChange[c], ", "))
		}
	}
	return append(fromRecord, fromNodes...)
}

// diffToWanted returns the changes from items to the wanted configuration. It leaves out binaries and templates, for
// which the files on the nodes are better evidence, and the backup settings, which backupChanges describes.
func (d *deployment) diffToWanted(items applied.Items) []applied.Change {
	omitted := []applied.Kind{applied.Program, applied.Templates, applied.Rollback}
	changes := applied.Diff(items.Without(omitted...), d.wantedItems.Without(omitted...))
	return slices.DeleteFunc(changes, func(c applied.Change) bool { return strings.HasPrefix(string(c.Item), string(backupItemPrefix)) })
}

// backupItemPrefix is the prefix of the items that backupChanges describes together.
var backupItemPrefix = applied.Setting.Item("BACKUP_")

// backupChanges describes how the wanted backup settings differ from those in record, the record of applied changes,
// which may be nil.
func (d *deployment) backupChanges(record *applied.Record) (changes []applied.Change) {
	var before inventory.BackupSettings
	if record != nil {
		if inv, err := inventory.Parse(applied.Path, []byte(record.Inventory)); err == nil { // on error, all settings are listed as new
			before = inv.Backup
		}
	}

	for _, c := range inventory.BackupChanges(before, d.inventory.Backup) {
		if c.IsAccess { // the change affects who receives or can read the backups
			c.Text = "CHANGE OF ACCESS to " + c.Text
		}
		changes = append(changes, applied.Change{Item: backupItemPrefix, Effect: applied.Alters, Text: c.Text})
	}
	return changes
}

// changesOn lists how node h differs from the wanted configuration, in its files and in its running server. loaded is
// that server's metadata, which lists the accounts and shares that it has loaded, or nil.
func (d *deployment) changesOn(h *host, loaded map[string]string) []applied.Change {
	if !h.isDeployed() || h.isJoining {
		return []applied.Change{{Item: applied.Node.Item(h.Name), Effect: applied.Adds, Text: "install unibus on " + h.Name}}
	}

	// Reconstruct the node's current configuration. Start from the record of applied changes, preferably the node's
	// own. Without a record, start from the wanted configuration, so that only real evidence shows up as a change. Then
	// take nats.conf, the accounts and the shares from the node's actual files.
	current := d.wantedItems
	record := cmp.Or(h.record, d.record)
	if record != nil {
		current = record.Items
	}
	current = current.WithNATSConf(string(h.installedFiles[nodeconf.CommonConf]))
	changes := d.diffToWanted(current.WithMetadata(nodeconf.DeclaredMetadata(h.installedFiles[nodeconf.NodeConf])))
	changes = append(changes, d.backupChanges(record)...)

	// Generated files differ if either the settings or the templates have changed. If the templates are the same, the
	// changes above are taken to explain those files, which then aren't listed separately.
	templates := applied.Templates.Item("")
	changesExplainFiles := len(changes) > 0 && record != nil && current[templates] == d.wantedItems[templates]

	// The running server may not have loaded the files that are on its disk.
	if loaded != nil {
		changes = append(changes, d.diffToWanted(current.WithMetadata(loaded))...)
	}

	// Classify the files that differ.
	var changedFiles []string
	for _, c := range h.probe.Changes {
		switch {
		case path.IsAbs(c.Name): // a binary or systemd unit
			changes = append(changes, applied.Diff(nil, applied.Items{programItem(c.Name): c.Action})...)
		case slices.Contains(pki.LeafFiles(), c.Name):
			changes = append(changes, certificatesChange(h.Host))
		default:
			changedFiles = append(changedFiles, path.Base(c.Name))
		}
	}

	if record == nil && len(changes) > 0 { // without a record, assume that the changes above explain these files
		explainedFiles := []string{"accounts.conf", "node.conf", "jetstream.conf", "common.conf"}
		changedFiles = slices.DeleteFunc(changedFiles, func(name string) bool { return slices.Contains(explainedFiles, name) })
	}
	if len(changedFiles) > 0 && !changesExplainFiles {
		text := "update the generated files " + nodes.NameFirst(changedFiles, len(changedFiles))
		changes = append(changes, applied.Change{Item: templates, Effect: applied.Alters, Text: text})
	}
	return changes
}
