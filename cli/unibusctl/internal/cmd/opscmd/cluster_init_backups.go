package opscmd

import (
	"context"
	"path/filepath"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// addsBackups reports whether the inventory says nothing about backups, so that cluster init turns them on.
func (c *clusterInit) addsBackups() bool {
	written := c.cluster.Inventory.Backup
	return !written.IsDeclared() && !written.IsOff && !c.cluster.HasStarted()
}

// checkBackupFlags refuses flags that the inventory would override.
func (c *clusterInit) checkBackupFlags() error {
	written := c.cluster.Inventory.Backup
	isUndeclared := func(file string) bool { return !slices.Contains(written.Secrets, filepath.Base(file)) }
	isSameSite := c.backups.command == written.Command && c.backups.destination == written.Place
	agrees := isSameSite && !slices.ContainsFunc(c.backups.secrets.Value(), isUndeclared)
	if !c.backups.uploadsOffsite() || c.addsBackups() || agrees {
		return nil
	}
	return bus.E(bus.Conflict, "the backup flags conflict with the backup settings in %s", c.files.Inventory).
		WithHint("edit the BACKUP_ lines in that file. If the nodes are already running, run `unibusctl cluster apply`. " +
			"Then run this command again")
}

// tryPlace runs before anything is written here, or installed. Afterwards the first backup tries the place.
func (c *clusterInit) tryPlace(ctx context.Context) error {
	site, err := c.backups.openDestination(c.cluster.Inventory, c.files)
	if site == nil || c.dryRun || c.skipsChecks || c.cluster.HasStarted() {
		return err
	}
	return site.Try(ctx, &c.app.Console)
}

func (c *clusterInit) describeBackups() (lines []string) {
	if c.addsBackups() {
		return []string{"backups: " + c.backups.describe()}
	}
	for _, change := range inventory.BackupChanges(inventory.BackupSettings{}, c.cluster.Inventory.Backup) {
		lines = append(lines, change.Text)
	}
	return lines
}

// declareBackups makes the backup key, and adds the backups to the inventory on the disk.
func (c *clusterInit) declareBackups() error {
	if !c.addsBackups() {
		_, err := c.backups.storeSecrets(c.files.Secrets)
		return err
	}
	lines, err := c.backups.inventoryLines(c.files.Secrets)
	if err != nil {
		return err
	}
	file, err := inventory.Open(c.files.Inventory)
	if err != nil {
		return err
	}
	file.Append(lines)
	if c.cluster.Inventory, err = file.Parse(); err != nil {
		return err
	}
	return file.Save()
}

func (c *clusterInit) makeFirstBackup(ctx context.Context) error {
	result, err := makeVerifiedBackup(ctx, c.app, c.files)
	if err != nil {
		c.app.Infof("The cluster works, but its first backup failed. If you fix this by editing %s or the upload credentials, "+
			"apply the change before retrying: unibusctl cluster apply", c.files.Inventory)
		return err
	}
	c.app.Infof("%s", result.describe().Current())
	return nil
}
