// Package rebuild prepares the restore of a lost cluster on new hosts. It chooses the backups and the inventory, checks the
// hosts and the cluster directory, and keeps the record from which an interrupted restore resumes.
package rebuild

import (
	"context"
	"io"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/install"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/recovery"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// Restore is one run of `recovery restore`. Set its request, call Prepare, and Close it at the end.
type Restore struct {
	Request

	// Prepare sets these fields.
	Progress      Progress
	Catalog       recovery.Catalog
	Backup        recovery.Choice
	Secrets       recovery.Keys // the recovery file's keys, plus any upload credentials that the operator has added
	InventoryText []byte
	SettingsText  []byte
	Cluster       *install.Cluster

	droppedBackupSettings inventory.BackupSettings // set if off-site uploads were turned off because a credential is missing
}

// Request says what to restore, from where and to where.
type Request struct {
	Console dialog.Console
	Rand    io.Reader

	File         *recovery.File // the decrypted recovery file
	Files        Files
	SettingsPath string   // of nats.conf in the cluster directory
	Logins       []string // ssh logins of the new hosts; empty: those in the cluster directory's inventory
	Access       remote.Access

	Location      Location
	BackupsPath   string   // --backups
	BackupSecrets []string // the files of --backup-secret
	FullBackup    string   // empty: the newest
	Ignored       []string // names of backups
	Signers       []string // public keys to trust besides the recovery file's
	Options       backup.Options

	OldCluster   OldCluster
	DryRun       bool
	FilesOnly    bool // write the cluster directory, but leave the hosts alone
	OwnInventory bool // accept an inventory that differs from the backed-up one
	SkipsChecks  bool
}

// Files names the files of the cluster directory, and the programs to install.
type Files struct {
	deploy.Options
	deploy.Sources
}

// Location is where the operator says that the backups are.
type Location interface {
	// IsLocalDir reports whether the backups are in a directory on this host.
	IsLocalDir() bool
	// Open returns the backup destination, which is accessed through hosts, or nil if none is known.
	Open(configured inventory.BackupSettings, keys recovery.Keys, hosts []*remote.Host) (*remote.Site, error)
}

// Prepare opens the backups, chooses the inventory and checks the hosts. It changes neither the hosts nor the cluster
// directory.
func (r *Restore) Prepare(ctx context.Context) error {
	if err := r.checkRequest(); err != nil {
		return err
	}
	if err := r.loadProgress(); err != nil {
		return err
	}
	if err := r.checkOldCluster(); err != nil {
		return err
	}
	if err := r.checkNoConflictingKeys(); err != nil {
		return err
	}

	if err := r.openBackups(ctx); err != nil {
		return err
	}
	if err := r.Backup.CheckUsersExist(r.Options.Revoked); err != nil {
		return err
	}

	if err := r.chooseInventory(); err != nil {
		return err
	}
	return r.prepareHosts(ctx)
}

// Close deletes the downloaded backups.
func (r *Restore) Close() {
	if r.Backup.Restorable != nil {
		r.Backup.Close()
	}
	r.Catalog.Close()
}

// checkRequest returns a usage error if the operator has left out something that only they can know.
func (r *Restore) checkRequest() error {
	// Anyone who had root on a node could have signed a backup, so the hosts that a backup lists must not decide who
	// gets the keys.
	if len(r.Logins) == 0 && !r.FilesOnly && !localfile.Exists(r.Files.Inventory) {
		return clierr.Usagef("no hosts were given: name the empty machines to restore onto, with one USER@HOST argument for each node")
	}
	if !r.Options.IsGiven && !r.DryRun && !r.FilesOnly {
		return &clierr.UsageError{
			Problem: "--revoked is missing: access that was removed after the lost cluster's last upload would work again",
			Next:    "to see the time of that upload, add --dry-run. Then " + backup.StatementHint,
		}
	}
	return nil
}

// checkNoConflictingKeys returns an error if the cluster directory has keys that differ from the recovery file's. They
// may be another cluster's, or newer, and no node is left to say which keys are current.
func (r *Restore) checkNoConflictingKeys() error {
	for dir, keys := range map[string]recovery.Keys{r.Files.Secrets: r.File.Secrets, r.Files.PKI: r.File.CAs} {
		existing, err := recovery.ReadKeys(dir)
		if err != nil {
			return err
		}
		if names := keys.Conflicts(existing); len(names) > 0 {
			return bus.E(bus.Conflict, "cannot restore into directory %s, because these keys in it don't match the "+
				"recovery file: %s", dir, strings.Join(names, ", ")).
				WithHint("choose another --dir. If this directory's keys are newer, first save them in a new recovery file: " +
					"unibusctl recovery create --out FILE")
		}
	}
	return nil
}
