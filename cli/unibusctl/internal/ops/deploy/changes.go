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
	var fromRecord []applied.Change
	if d.record != nil {
		fromRecord = append(d.diffToWanted(d.record.Items), d.backupChanges(d.record)...)
	}

	fromNodes, nodesWithChange := d.changesOnNodes(loaded)
	var onlyFromNodes []applied.Change
	for _, c := range fromNodes {
		if !slices.Contains(fromRecord, c) {
			onlyFromNodes = append(onlyFromNodes, d.withNodeNames(c, nodesWithChange[c]))
		}
	}

	if d.record.IsRolledBack() {
		fromRecord = correctForRollback(fromRecord, nodesWithChange)
	}
	return append(fromRecord, onlyFromNodes...)
}

// changesOnNodes returns the distinct changes that the reachable nodes need, in the order found, and the names of the
// nodes that need each. loaded is as for Changes.
func (d *deployment) changesOnNodes(loaded map[string]map[string]string) (changes []applied.Change, nodesWithChange map[applied.Change][]string) {
	nodesWithChange = map[applied.Change][]string{}
	for _, h := range d.reachableNodes() {
		for _, c := range d.changesOn(h, loaded[h.Name]) {
			if !slices.Contains(changes, c) {
				changes = append(changes, c)
			}
			if !slices.Contains(nodesWithChange[c], h.Name) {
				nodesWithChange[c] = append(nodesWithChange[c], h.Name)
			}
		}
	}
	return changes, nodesWithChange
}

// withNodeNames adds the names of the affected nodes to the text of c, unless it affects all reachable nodes or already
// names its node.
func (d *deployment) withNodeNames(c applied.Change, affected []string) applied.Change {
	affectsAll := len(affected) == len(d.reachableNodes())
	namesNode := strings.HasSuffix(c.Text, " "+affected[0])
	if !affectsAll && !namesNode {
		c.Text += fmt.Sprintf(" (on %s)", strings.Join(affected, ", "))
	}
	return c
}

// correctForRollback corrects the changes from a record that still holds the values that a rollback has removed from
// the nodes. nodesWithChange lists the changes that were found on the nodes.
func correctForRollback(fromRecord []applied.Change, nodesWithChange map[applied.Change][]string) (corrected []applied.Change) {
	isChangedOnNodes := map[applied.Item]bool{}
	for c := range nodesWithChange {
		isChangedOnNodes[c.Item] = true
	}

	for _, c := range fromRecord {
		kind := c.Item.Kind()
		switch {
		case !kind.IsDeclared(): // such as a key, whose change shows no value
		case kind == applied.Setting, kind == applied.Node: // their values can't be read from the nodes' files
			c.Text += " (compared with before the rollback)"
		case nodesWithChange[c] != nil: // a node still has the recorded value
		case isChangedOnNodes[c.Item]: // the nodes' own change is listed, and starts from the true value
			continue
		default:
			c.Effect = applied.Alters
			c.Text = fmt.Sprintf("keep %s as the rollback has left it", c.Item)
		}
		corrected = append(corrected, c)
	}
	return corrected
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

// changesOn lists what applying the wanted configuration would change on node h. It describes changes as the operator
// thinks of them, such as a new account, and names files only if nothing else explains why they differ.
//
// runningMetadata comes from the node's running server, and lists the accounts and shares that it has loaded. It may be
// nil.
func (d *deployment) changesOn(h *host, runningMetadata map[string]string) []applied.Change {
	if !h.isDeployed() || h.isJoining {
		return []applied.Change{{Item: applied.Node.Item(h.Name), Effect: applied.Adds, Text: "install unibus on " + h.Name}}
	}

	// Work out what the node has on disk. The record of applied changes says so, preferably the node's own copy.
	// Without a record, assume that it has the wanted configuration.
	current := d.wantedItems
	record := cmp.Or(h.record, d.record)
	if record != nil {
		current = record.Items
	}

	// Then correct that from the node's actual files: the text of nats.conf, and the accounts and shares in
	// the account lists.
	current = current.WithNATSConf(string(h.installedFiles[nodeconf.CommonConf]))
	changes := d.diffToWanted(current.WithMetadata(nodeconf.DeclaredMetadata(h.installedFiles)))
	changes = append(changes, d.backupChanges(record)...)

	// A changed setting also changes the generated files, which needn't be listed again. But if the templates have
	// changed too, the settings may not explain everything.
	templates := applied.Templates.Item("")
	changesExplainFiles := len(changes) > 0 && record != nil && current[templates] == d.wantedItems[templates]

	// The server may not have loaded what is on its disk, so also compare the accounts and shares that it runs with.
	if runningMetadata != nil {
		changes = append(changes, d.diffToWanted(current.WithMetadata(runningMetadata))...)
	}

	// Go through the files that differ. Binaries, units and certificates are changes of their own.
	var changedFiles []string
	for _, c := range h.probe.Changes {
		switch {
		case path.IsAbs(c.Name): // a binary or systemd unit
			// A diff against nothing yields one change, for this file's item.
			changes = append(changes, applied.Diff(nil, applied.Items{itemForBinaryOrUnit(c.Name): c.Action})...)
		case slices.Contains(pki.LeafFiles(), c.Name):
			changes = append(changes, certificatesChange(h.Host))
		default: // a generated configuration file
			changedFiles = append(changedFiles, path.Base(c.Name))
		}
	}

	// Without a record, the templates are unknown. Assume that the changes so far explain just the files that hold
	// settings.
	if record == nil && len(changes) > 0 {
		explainedFiles := []string{"accounts.conf", "account-lists.conf", "node.conf", "jetstream.conf", "common.conf"}
		changedFiles = slices.DeleteFunc(changedFiles, func(name string) bool { return slices.Contains(explainedFiles, name) })
	}

	// List the generated files that are still unexplained.
	if len(changedFiles) > 0 && !changesExplainFiles {
		text := "update the generated files " + nodes.NameFirst(changedFiles, len(changedFiles))
		changes = append(changes, applied.Change{Item: templates, Effect: applied.Alters, Text: text})
	}
	return changes
}
