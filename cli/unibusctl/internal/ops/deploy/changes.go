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

// Changes returns how the wanted configuration differs from the record and from each node. loaded has the metadata of the running
// servers by node, and may be nil.
func (d *deployment) Changes(loaded map[string]map[string]string) []applied.Change {
	var recorded, found []applied.Change
	if d.record != nil {
		recorded = append(d.diffFrom(d.record.Items), d.backupChanges(d.record)...)
	}
	on := map[applied.Change][]string{}
	for _, h := range d.reached() {
		for _, c := range d.changesOn(h, loaded[h.Name]) {
			if on[c] == nil && !slices.Contains(recorded, c) {
				found = append(found, c)
			}
			on[c] = slices.Compact(append(on[c], h.Name))
		}
	}
	for i, c := range found {
		namesNode := strings.HasSuffix(c.Text, " "+on[c][0])
		if len(on[c]) < len(d.reached()) && !namesNode {
			found[i].Text += fmt.Sprintf(" (on %s)", strings.Join(on[c], ", "))
		}
	}
	return append(recorded, found...)
}

// diffFrom leaves out programs and templates: the files on the nodes tell better whether those change.
func (d *deployment) diffFrom(items applied.Items) []applied.Change {
	omitted := []applied.Kind{applied.Program, applied.Templates, applied.Rollback}
	changes := applied.Diff(items.Without(omitted...), d.wanted.Without(omitted...))
	return slices.DeleteFunc(changes, func(c applied.Change) bool { return strings.HasPrefix(string(c.Item), string(backupSettings)) })
}

// backupSettings is how the items begin that backupChanges describes together.
var backupSettings = applied.Setting.Item("BACKUP_")

func (d *deployment) backupChanges(since *applied.Record) (changes []applied.Change) {
	var before inventory.BackupSettings
	if since != nil {
		if inv, err := inventory.Parse(applied.Path, []byte(since.Inventory)); err == nil { // or else all settings are listed
			before = inv.Backup
		}
	}
	for _, c := range inventory.BackupChanges(before, d.inventory.Backup) {
		if c.IsAccess {
			c.Text = "CHANGE OF ACCESS to " + c.Text
		}
		changes = append(changes, applied.Change{Item: backupSettings, Effect: applied.Alters, Text: c.Text})
	}
	return changes
}

func (d *deployment) changesOn(h *host, loaded map[string]string) []applied.Change {
	if !h.isDeployed() || h.joins {
		return []applied.Change{{Item: applied.Node.Item(h.Name), Effect: applied.Adds, Text: "install unibus on " + h.Name}}
	}
	has := d.wanted
	record := cmp.Or(h.record, d.record)
	if record != nil {
		has = record.Items
	}
	has = has.WithNATSConf(string(h.present[nodeconf.CommonConf]))
	changes := d.diffFrom(has.WithMetadata(nodeconf.DeclaredMetadata(h.present[nodeconf.NodeConf])))
	changes = append(changes, d.backupChanges(record)...)
	templates := applied.Templates.Item("")
	isExplained := len(changes) > 0 && record != nil && has[templates] == d.wanted[templates]
	if loaded != nil {
		changes = append(changes, d.diffFrom(has.WithMetadata(loaded))...)
	}
	var generated []string
	for _, c := range h.probe.Changes {
		switch {
		case path.IsAbs(c.Name):
			changes = append(changes, applied.Diff(nil, applied.Items{programItem(c.Name): c.Action})...)
		case slices.Contains(pki.LeafFiles(), c.Name):
			changes = append(changes, certificatesChange(h.Host))
		default:
			generated = append(generated, path.Base(c.Name))
		}
	}
	if record == nil && len(changes) > 0 { // accounts, shares and nats.conf explain these
		explained := []string{"accounts.conf", "node.conf", "jetstream.conf", "common.conf"}
		generated = slices.DeleteFunc(generated, func(name string) bool { return slices.Contains(explained, name) })
	}
	if len(generated) > 0 && !isExplained {
		text := "update the generated files " + nodes.NameFirst(generated, len(generated))
		changes = append(changes, applied.Change{Item: templates, Effect: applied.Alters, Text: text})
	}
	return changes
}
