package setupcmd

import (
	"context"
	"path/filepath"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/backupcmd"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// needsBackupSettings reports whether `cluster init` will turn on scheduled backups. It does if the inventory says nothing
// about backups and no node has started yet.
func (c *clusterInit) needsBackupSettings() bool {
	settings := c.cluster.Inventory.Backup
	return !settings.IsDeclared() && !settings.IsOff && !c.cluster.HasStarted()
}

// checkBackupFlags returns an error if the off-site backup flags differ from the settings in an existing inventory,
// which would override them. The flags are fine if they ask for no off-site upload, or if this run is about to write
// them to the inventory.
func (c *clusterInit) checkBackupFlags() error {
	settings := c.cluster.Inventory.Backup

	// The inventory lists the upload credentials by file name.
	isUndeclared := func(file string) bool { return !slices.Contains(settings.Secrets, filepath.Base(file)) }
	isSameDestination := c.backups.Command == settings.Command && c.backups.Destination == settings.Place
	matchesInventory := isSameDestination && !slices.ContainsFunc(c.backups.Secrets.Value(), isUndeclared)

	if !c.backups.UploadsOffsite() || c.needsBackupSettings() || matchesInventory {
		return nil
	}
	return bus.E(bus.Conflict, "the backup flags conflict with the backup settings in %s", c.files.Inventory).
		WithHint("edit the BACKUP_ lines in that file. If the nodes are already running, run `unibusctl cluster apply`. " +
			"Then run this command again")
}

// testBackupDestination tests the off-site backup destination, if there is one, before anything is written or
// installed. Once a node has started, the first backup tests it instead.
func (c *clusterInit) testBackupDestination(ctx context.Context) error {
	destination, err := c.backups.OpenDestination(c.cluster.Inventory, c.files)
	if destination == nil || c.dryRun || c.skipsChecks || c.cluster.HasStarted() {
		return err
	}
	return destination.Try(ctx, &c.app.Console)
}

// describeBackups returns the plan's lines about the backups that the cluster will make.
func (c *clusterInit) describeBackups() (lines []string) {
	if c.needsBackupSettings() {
		return []string{"backups: " + c.backups.Describe()}
	}

	// Otherwise the inventory's settings apply. Comparing them with empty settings describes each of them.
	for _, change := range inventory.BackupChanges(inventory.BackupSettings{}, c.cluster.Inventory.Backup) {
		lines = append(lines, change.Text)
	}
	return lines
}

// setUpBackups prepares the new cluster's scheduled backups. It always stores the upload credentials in the secrets
// directory. If the inventory has no backup settings yet, it also creates the backup key and adds the settings.
func (c *clusterInit) setUpBackups() error {
	if !c.needsBackupSettings() {
		_, err := c.backups.StoreSecrets(c.files.Secrets)
		return err
	}

	settings, err := c.backups.StoreKeysAndFormatSettings(c.files.Secrets)
	if err != nil {
		return err
	}

	// Append the settings to the inventory file, and update the parsed copy to match.
	file, err := inventory.Open(c.files.Inventory)
	if err != nil {
		return err
	}
	file.Append(settings)
	if c.cluster.Inventory, err = file.Parse(); err != nil {
		return err
	}
	return file.Save()
}

// makeFirstBackup makes and verifies the new cluster's first backup, and prints the result.
func (c *clusterInit) makeFirstBackup(ctx context.Context) error {
	result, err := backupcmd.MakeVerifiedBackup(ctx, c.app, c.files)
	if err != nil {
		c.app.Infof("The cluster works, but its first backup failed. If you fix this by editing %s or the upload credentials, "+
			"apply the change before retrying: unibusctl cluster apply", c.files.Inventory)
		return err
	}
	c.app.Infof("%s", result.Describe())
	return nil
}
