package setupcmd

import (
	"cmp"
	"context"
	"os"
	"path/filepath"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/backupcmd"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/recovery"
	"unibus.internal/internal/control/admin"
)

// writeFiles writes the keys, nodes.env and nats.conf to the cluster directory.
func (r *clusterRestore) writeFiles() error {
	// r.plan.Secrets has the recovery file's keys plus the credentials that the operator has added. Write those, but record
	// the file's original contents, so that `status` can tell whether it is outdated.
	originalFile := *r.file
	r.file.Secrets = r.plan.Secrets
	if err := r.writeKeys(); err != nil {
		return err
	}
	recordRecoveryFile(r.app, &originalFile, r.files)
	return r.writeInventory(r.plan.InventoryText, r.plan.SettingsText)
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
		{progress: "Installing", run: r.plan.Cluster.Install},
		{progress: "Starting the nodes", run: r.plan.Cluster.Start},
		{progress: "Restoring", run: r.restoreData},
		{progress: "Making you an admin, and testing the cluster", run: r.verify},
	}
	// Future state backups can be combined only with a full backup of the restored cluster, so make one now.
	if r.plan.Cluster.Inventory.Backup.IsDeclared() {
		steps = append(steps, initStep{progress: "Making a new backup", run: r.backUp})
	}

	if err := runInOrder(ctx, r.app, steps); err != nil {
		r.app.Infof("The restore is not finished. Run the same command again to continue.")
		return err
	}
	if err := os.Remove(r.plan.ProgressFile()); err != nil {
		return err
	}
	return r.reportRestored()
}

// reportRestored prints the result, and what the operator must still do.
func (r *clusterRestore) reportRestored() error {
	a := r.app
	err := r.printResult("The cluster %s is restored, and you are an admin with the handle %s.", r.plan.Cluster.Inventory.Cluster, r.handle)
	cmdutil.PrintProfileStatus(a, a.Settings.Profile.Name)
	if r.report == nil || cmdutil.HasWithheldTokens(r.report.Tokens) { // without a report, an earlier run restored the data
		a.Infof("Restored tokens are disabled by default, because a login token may have been revoked since the backup. To "+
			"enable one that wasn't revoked: %s", r.reviveCommand())
	}
	if otherAdmins := recovery.DescribeOtherAdmins(r.admins(), r.handle); otherAdmins != "" {
		a.WarnAlways("%s. If an admin's key was lost, replace it with `unibusctl recovery use`, or revoke it with `unibusctl user revoke`.", otherAdmins)
	}
	if warning := r.plan.DescribeDroppedDestination(); warning != "" {
		a.WarnAlways("%s", warning)
	}
	if r.plan.IsRehearsal() {
		a.WarnAlways("%s", r.plan.OldCluster.Describe())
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
	if err := r.ensureCertificates(r.plan.Cluster.Inventory); err != nil {
		return err
	}
	if err := r.useProfile(r.plan.Cluster.Inventory); err != nil {
		return err
	}
	r.plan.Progress.OldCluster = r.plan.OldCluster
	return r.plan.SaveProgress()
}

// restoreData restores the backup into the running cluster, unless an earlier run has done so, and records that in the
// progress file.
func (r *clusterRestore) restoreData(ctx context.Context) error {
	if r.plan.Progress.IsRestored {
		return nil
	}

	a := r.app
	busSeed := filepath.Join(r.files.Secrets, cmdutil.MembershipBusSeedFile)
	err := backupcmd.WithStoredData(ctx, a, a.Endpoints().DialOps, busSeed, func(ctx context.Context, live *admin.Live, rooms *backup.Rooms) error {
		if err := r.plan.Backup.UseEvidence(ctx, &a.Console, live, r.plan.Options); err != nil { // the hosts may be the old ones
			return err
		}
		report, err := backupcmd.RestoreInto(ctx, a, live, rooms, r.plan.Backup.Restorable, r.plan.Options)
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

	r.plan.Progress.IsRestored = true
	return r.plan.SaveProgress()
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
	usersBackup := r.plan.Backup.Access // the backup file from which the users and permissions were restored
	command := bus.Command("unibusctl --direct restore %s --signer %s --age-identity %s --merge --without-messages --without-files",
		usersBackup.Name, usersBackup.Signer, r.backupKeyFile())

	// A backup that is given by name, and isn't a local file, is looked for at the cluster's backup destination. If
	// this one came from somewhere else, add its location and the credentials for it.
	if backupcmd.IsCatalogBackupName(usersBackup.Name) && usersBackup.Where != string(r.plan.Cluster.Inventory.Backup.Place) {
		command += bus.Command(" --backups %s", usersBackup.Where)
		secrets := r.location.Secrets.Value()
		if len(secrets) == 0 && r.plan.IsRehearsal() { // its inventory no longer names the credentials that this restore has used
			secrets = nodeconf.OffsitePaths(r.files.Secrets, r.file.Backups().Secrets)
		}
		for _, file := range secrets {
			command += bus.Command(" --backup-secret %s", file)
		}
	}

	for _, user := range r.plan.Options.Revoked { // tokens that these users have seen stay disabled
		command += bus.Command(" --revoked %s", user)
	}
	return command + " --revive-tokens ID"
}

// backupKeyFile returns the path of the key that decrypts the newest backups. If the key was ever changed, that isn't
// backup.key.
func (r *clusterRestore) backupKeyFile() string {
	return filepath.Join(r.files.Secrets, cmp.Or(r.file.BackupKeyOf(r.plan.Cluster.Inventory), "backup.key"))
}

func (r *clusterRestore) printResult(format string, args ...any) error {
	reach := r.plan.Cluster.Reach()
	return r.app.PrintResult(map[string]any{
		"cluster": r.plan.Cluster.Inventory.Cluster, "inventory": r.files.Inventory, "nats_urls": reach.NATS, "api_urls": reach.API,
		"restore": r.report,
	}, format, args...)
}
