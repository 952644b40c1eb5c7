package rebuild

import (
	"context"
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/install"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/recovery"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// chooseInventory chooses the restored cluster's nodes.env and nats.conf, and stores them in r.InventoryText and
// r.SettingsText. It prefers the files in the cluster directory, and otherwise uses the backed-up ones.
//
// Local files that differ from the backed-up ones may be older, and could bring back access that has been removed. So
// they are rejected unless --own-inventory is set.
func (r *Restore) chooseInventory() (err error) {
	// Get the backed-up files. If the backup has none, use the copies in the recovery file (r.File).
	backedUp := r.Backup.Applied()
	if backedUp == nil {
		r.Console.WarnAlways("the backups hold no inventory (nodes.env), so the restore uses a saved copy, which may be outdated. Check that it lists " +
			"your latest accounts and shares.")
		backedUp = map[string][]byte{inventory.FileName: r.File.Inventory, recovery.SettingsName: r.File.Settings}
	}

	// Start with the backed-up files, and let local files override them.
	r.InventoryText = backedUp[inventory.FileName]
	r.SettingsText = backedUp[recovery.SettingsName]
	if localfile.Exists(r.Files.Inventory) {
		if r.InventoryText, err = userfile.ReadText(r.Files.Inventory); err != nil {
			return err
		}
		r.SettingsText = nil // a local inventory doesn't get the backup's nats.conf
	}
	if localfile.Exists(r.SettingsPath) {
		if r.SettingsText, err = userfile.ReadText(r.SettingsPath); err != nil {
			return err
		}
	}

	backedUpInventory := backedUp[inventory.FileName]

	// Add the credentials for off-site backup uploads that were given with --backup-secret.
	if err := r.adoptUploadCredentials(); err != nil {
		return err
	}

	// Edit the backed-up inventory as well as the chosen one, so that turning uploads off doesn't count as a difference below.
	backedUpInventory = r.withAllowedUploads(backedUpInventory)
	r.InventoryText = r.withAllowedUploads(r.InventoryText)

	// Compare the chosen files with the backed-up ones.
	changedLines := r.ChangesSince(backedUpInventory, backedUp[recovery.SettingsName])
	if len(changedLines) == 0 || r.OwnInventory {
		return nil
	}
	for _, line := range changedLines {
		r.Console.Infof("%s", line)
	}
	return bus.E(bus.Conflict, "the settings in this directory (marked + above) differ from those that the cluster last had (marked -)").
		WithHint("choose an empty --dir to use the backed-up files, or add --own-inventory to keep your changes")
}

// ChangesSince returns the lines in which the chosen nodes.env and nats.conf differ from the given earlier versions.
func (r *Restore) ChangesSince(inventory, settings []byte) []string {
	return append(recovery.ChangedLines(inventory, r.InventoryText), recovery.ChangedLines(settings, r.SettingsText)...)
}

// prepareHosts puts the hosts from the command line into the inventory, and sets up r.Cluster. Except with
// --files-only, it then checks that the cluster can be installed on those hosts.
func (r *Restore) prepareHosts(ctx context.Context) error {
	if err := r.moveNodes(ctx); err != nil {
		return err
	}
	inv, err := inventory.Parse(r.Files.Inventory, r.InventoryText)
	if err != nil {
		return err
	}
	r.Cluster = &install.Cluster{Console: r.Console, Inventory: inv, Options: r.Files.Options, Sources: r.Files.Sources, Rand: r.Rand}
	if r.FilesOnly {
		return nil
	}

	if len(r.Logins) > 0 {
		remote.UseWrittenLogins(ctx, inv) // use the logins exactly as the operator typed them
	}
	r.Console.Infof("Checking the machines.")
	if err := r.Cluster.Inspect(ctx); err != nil {
		return err
	}
	switch {
	case r.Cluster.HasStarted() && !localfile.Exists(r.ProgressFile()): // running, and not because of an earlier run of this restore
		return bus.E(bus.Conflict, "these hosts have the cluster already installed, and a restore won't overwrite it").
			WithHint("unibusctl status; to manage the cluster from this computer: unibusctl recovery use FILE")
	case !r.Cluster.HasStarted() && r.Progress.IsRestored: // the progress file says that the data was restored, but these hosts have never run
		return bus.E(bus.Conflict, "progress file %s is left from a restore on other machines. That earlier restore can't be resumed "+
			"here, because it would miss any newer backups", r.ProgressFile()).
			WithHint("choose an empty --dir")
	}

	if err := r.Cluster.CheckPrograms(); err != nil || r.SkipsChecks {
		return err
	}
	return r.Cluster.Check(ctx)
}

// moveNodes rewrites r.InventoryText so that the nodes have the logins and addresses of the hosts on the command line.
// The nodes keep their names and ports.
func (r *Restore) moveNodes(ctx context.Context) error {
	draft := inventory.Edit(r.Files.Inventory, r.InventoryText)
	oldInventory, err := draft.Parse()
	if err != nil || len(r.Logins) == 0 {
		return err
	}

	hasSameLogins := slices.EqualFunc(oldInventory.Nodes, r.Logins, func(n inventory.Node, login string) bool { return n.SSH == login })
	if hasSameLogins && localfile.Exists(r.Files.Inventory) { // the operator or an earlier run has already entered these hosts
		return nil
	}

	const manualHint = "to edit the node list in nodes.env yourself, run the command with --files-only and no HOST"
	if len(r.Logins) != len(oldInventory.Nodes) {
		return &clierr.UsageError{Problem: fmt.Sprintf("the cluster has %d nodes: specify one host for each", len(oldInventory.Nodes)), Next: manualHint}
	}

	layout := install.Layout{Ports: oldInventory.Nodes[0].Ports, RouteNetwork: oldInventory.RouteNetwork}
	for _, n := range oldInventory.Nodes {
		layout.Names = append(layout.Names, n.Name)
	}
	network, err := install.FindNodes(ctx, r.Console, r.Access, r.Logins, layout)
	if bus.CodeOf(err) == bus.NotFound {
		return bus.E(bus.NotFound, "%w", err).WithHint(manualHint)
	}
	if err != nil {
		return err
	}

	for i, n := range oldInventory.Nodes {
		if err := draft.ReplaceNode(n, recovery.MoveNode(n, network.Nodes[i])); err != nil {
			return err
		}
	}
	r.InventoryText = draft.Bytes()
	return nil
}
