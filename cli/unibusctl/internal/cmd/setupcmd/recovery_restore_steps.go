package setupcmd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/backupcmd"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/install"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/recovery"
	"unibus.internal/internal/control/admin"
)

// restoreProgress is what a resumed `recovery restore` needs to know about the earlier run.
type restoreProgress struct {
	LostBy time.Time `json:"lost_by"` // the lost cluster made no backup after this time
	// FutureDated lists the lost cluster's backups that a wrong clock has dated after LostBy.
	FutureDated []string `json:"future_dated,omitempty"`
	IsRestored  bool     `json:"restored"`

	OldCluster oldCluster `json:"old_cluster,omitempty"`
}

// withoutOwnBackups returns list without the backups that the half-restored cluster has uploaded since the restore
// first began. The first run removes nothing, and records in p what later runs need to recognize those backups.
func (p *restoreProgress) withoutOwnBackups(list []*recovery.Candidate, now time.Time) []*recovery.Candidate {
	// On the first run, note the time: the lost cluster made no backup after it. Also note its backups that a wrong
	// clock has dated later, so that they aren't mistaken for new ones.
	if p.LostBy.IsZero() {
		p.LostBy = now
		for _, c := range list {
			if c.CreatedAt.After(now) {
				p.FutureDated = append(p.FutureDated, filepath.Base(c.Name))
			}
		}
	}

	return slices.DeleteFunc(list, func(c *recovery.Candidate) bool {
		return c.CreatedAt.After(p.LostBy) && !slices.Contains(p.FutureDated, filepath.Base(c.Name))
	})
}

// progressFile returns the path of the file that holds r.progress. It exists from just before the hosts are first
// changed until the restore finishes. Without it, a cluster that has started is left alone.
func (r *clusterRestore) progressFile() string {
	return install.UnfinishedRestoreFile(r.files.Inventory)
}

// loadProgress reads r.progress from an interrupted run, if there was one.
func (r *clusterRestore) loadProgress() error {
	data, err := os.ReadFile(r.progressFile())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return bus.E(bus.Invalid, "cannot read %s: %w", r.progressFile(), err)
	}
	if err := json.Unmarshal(data, &r.progress); err != nil {
		return bus.E(bus.Invalid, "cannot read %s: %w", r.progressFile(), err)
	}
	return nil
}

func (r *clusterRestore) saveProgress() error {
	data, err := json.Marshal(r.progress)
	if err != nil {
		return err
	}
	return localfile.Replace(r.progressFile(), data, 0o644)
}

// writeFiles writes the keys, nodes.env and nats.conf to the cluster directory.
func (r *clusterRestore) writeFiles() error {
	// r.secrets has the recovery file's keys plus the credentials that the operator has added. Write those, but record
	// the file's original contents, so that `status` can tell whether it is outdated.
	originalFile := *r.file
	r.file.Secrets = r.secrets
	if err := r.writeKeys(); err != nil {
		return err
	}
	recordRecoveryFile(r.app, &originalFile, r.files)
	return r.writeInventory(r.inventoryText, r.settingsText)
}

func (r *clusterRestore) writeFilesOnly() error {
	if err := r.writeFiles(); err != nil {
		return err
	}
	defer r.app.Infof("Next: review the inventory file, then repeat the command with --own-inventory instead of --files-only")
	return r.printResult("Wrote %s, and the keys.", r.files.Inventory)
}

// runSteps rebuilds the cluster, and then prints the result and what the operator must still do. Each step is safe to
// repeat.
func (r *clusterRestore) runSteps(ctx context.Context) error {
	steps := []initStep{
		{progress: "Writing the keys and the inventory", run: r.prepareDirectory},
		{progress: "Installing", run: r.cluster.Install},
		{progress: "Starting the nodes", run: r.cluster.Start},
		{progress: "Restoring", run: r.restoreData},
		{progress: "Making you an admin, and testing the cluster", run: r.verify},
	}
	// Future state backups can be combined only with a full backup of the restored cluster, so make one now.
	if r.cluster.Inventory.Backup.IsDeclared() {
		steps = append(steps, initStep{progress: "Making a new backup", run: r.backUp})
	}

	if err := runInOrder(ctx, r.app, steps); err != nil {
		r.app.Infof("The restore is not finished. Run the same command again to continue.")
		return err
	}
	if err := os.Remove(r.progressFile()); err != nil {
		return err
	}
	return r.reportRestored()
}

// reportRestored prints the result, and what the operator must still do.
func (r *clusterRestore) reportRestored() error {
	a := r.app
	err := r.printResult("The cluster %s is restored, and you are an admin with the handle %s.", r.cluster.Inventory.Cluster, r.handle)
	cmdutil.PrintProfileStatus(a, a.Settings.Profile.Name)
	if r.report == nil || cmdutil.HasWithheldTokens(r.report.Tokens) { // without a report, an earlier run restored the data
		a.Infof("Restored tokens are disabled by default, because a login token may have been revoked since the backup. To "+
			"enable one that wasn't revoked: %s", r.reviveCommand())
	}
	if otherAdmins := recovery.DescribeOtherAdmins(r.admins(), r.handle); otherAdmins != "" {
		a.WarnAlways("%s. If an admin's key was lost, replace it with `unibusctl recovery use`, or revoke it with `unibusctl user revoke`.", otherAdmins)
	}
	if warning := r.describeDroppedDestination(); warning != "" {
		a.WarnAlways("%s", warning)
	}
	if r.isRehearsal() {
		a.WarnAlways("%s", r.oldCluster.describe())
	}
	a.Infof("For the remaining steps, see: unibusctl help recover")
	return err
}

// prepareDirectory writes the cluster directory, issues missing certificates, sets up the operator's profile and
// creates the progress file.
func (r *clusterRestore) prepareDirectory(context.Context) error {
	if err := r.writeFiles(); err != nil {
		return err
	}
	if err := r.ensureCertificates(r.cluster.Inventory); err != nil {
		return err
	}
	if err := r.useProfile(r.cluster.Inventory); err != nil {
		return err
	}
	r.progress.OldCluster = r.oldCluster
	return r.saveProgress()
}

// restoreData restores the backup into the running cluster, unless an earlier run has done so, and records that in the
// progress file.
func (r *clusterRestore) restoreData(ctx context.Context) error {
	if r.progress.IsRestored {
		return nil
	}

	a := r.app
	busSeed := filepath.Join(r.files.Secrets, cmdutil.MembershipBusSeedFile)
	err := backupcmd.WithStoredData(ctx, a, a.Endpoints().DialOps, busSeed, func(ctx context.Context, live *admin.Live, rooms *backup.Rooms) error {
		if err := r.backup.UseEvidence(ctx, &a.Console, live, r.options); err != nil { // the hosts may be the old ones
			return err
		}
		report, err := backupcmd.RestoreInto(ctx, a, live, rooms, r.backup.Restorable, r.options)
		if err != nil {
			return err
		}
		r.report = &report
		if a.JSON { // the final result includes the report
			return report.StreamsError()
		}
		return cmp.Or(backupcmd.PrintRestore(a, report), report.StreamsError())
	})
	if err != nil {
		return err
	}

	r.progress.IsRestored = true
	return r.saveProgress()
}

// verify makes the operator an admin, replacing that admin's old key if there is one, and tests the cluster.
func (r *clusterRestore) verify(ctx context.Context) error {
	if _, err := r.becomeAdmin(ctx, true /* mayReplace */); err != nil {
		return err
	}
	return verifyCluster(ctx, r.app, r.files)
}

func (r *clusterRestore) backUp(ctx context.Context) error {
	_, err := backupcmd.MakeVerifiedBackup(ctx, r.app, r.files)
	if err != nil {
		r.app.Infof("The cluster is restored, and is serving clients. Only the backup taken after the restore failed.")
	}
	return err
}

// reviveCommand returns the command with which the operator can re-enable a login token. A restore disables all tokens,
// because some may have been revoked after the backup.
//
// The command is a second restore from the same backup, with --revive-tokens. It merges into the running cluster, and
// skips messages and files, because tokens are stored with the users.
func (r *clusterRestore) reviveCommand() string {
	usersBackup := r.backup.Access // the backup file from which the users and permissions were restored
	command := bus.Command("unibusctl --direct restore %s --signer %s --age-identity %s --merge --without-messages --without-files",
		usersBackup.Name, usersBackup.Signer, r.backupKeyFile())

	// A backup that is given by name, and isn't a local file, is looked for at the cluster's backup destination. If
	// this one came from somewhere else, add its location and the credentials for it.
	if backupcmd.IsCatalogBackupName(usersBackup.Name) && usersBackup.Where != string(r.cluster.Inventory.Backup.Place) {
		command += bus.Command(" --backups %s", usersBackup.Where)
		secrets := r.location.Secrets.Value()
		if len(secrets) == 0 && r.isRehearsal() { // its inventory no longer names the credentials that this restore has used
			secrets = nodeconf.OffsitePaths(r.files.Secrets, r.file.Backups().Secrets)
		}
		for _, file := range secrets {
			command += bus.Command(" --backup-secret %s", file)
		}
	}

	for _, user := range r.options.Revoked { // tokens that these users have seen stay disabled
		command += bus.Command(" --revoked %s", user)
	}
	return command + " --revive-tokens ID"
}

// backupKeyFile returns the path of the key that decrypts the newest backups. If the key was ever changed, that isn't
// backup.key.
func (r *clusterRestore) backupKeyFile() string {
	return filepath.Join(r.files.Secrets, cmp.Or(r.file.BackupKeyOf(r.cluster.Inventory), "backup.key"))
}

func (r *clusterRestore) printResult(format string, args ...any) error {
	reach := r.cluster.Reach()
	return r.app.PrintResult(map[string]any{
		"cluster": r.cluster.Inventory.Cluster, "inventory": r.files.Inventory, "nats_urls": reach.NATS, "api_urls": reach.API,
		"restore": r.report,
	}, format, args...)
}
