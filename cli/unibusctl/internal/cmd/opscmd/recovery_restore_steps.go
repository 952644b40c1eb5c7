package opscmd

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
	"unibus.internal/bus/admin"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/cli/unibusctl/internal/ops/install"
	"unibus.internal/cli/unibusctl/internal/ops/recovery"
	"unibus.internal/cli/unibusctl/internal/term"
)

// restoreProgress is what a repeated recovery restore must know of the earlier run.
type restoreProgress struct {
	LostBy time.Time `json:"lost_by"` // the lost cluster has made no later backup
	// FutureDated lists the lost cluster's backups that a wrong clock has dated after LostBy.
	FutureDated []string `json:"future_dated,omitempty"`
	IsRestored  bool     `json:"restored"`
}

// withoutOwnBackups removes the backups that the half-restored cluster has uploaded. The first run of a restore removes nothing,
// and records what later runs need to recognise those backups.
func (p *restoreProgress) withoutOwnBackups(list []*recovery.Candidate, now time.Time) []*recovery.Candidate {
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

// progressFile exists from the first change of a machine to the last. Without it, a cluster that has started is left alone.
func (r *clusterRestore) progressFile() string {
	return install.UnfinishedRestoreFile(r.files.Inventory)
}

func (r *clusterRestore) loadProgress() error {
	data, err := os.ReadFile(r.progressFile())
	if err == nil {
		err = json.Unmarshal(data, &r.progress)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return bus.E(bus.Invalid, "cannot read %s: %w", r.progressFile(), err)
	}
	return nil
}

func (r *clusterRestore) saveProgress() error {
	data, err := json.Marshal(r.progress)
	if err != nil {
		return err
	}
	return term.WriteFile(r.progressFile(), data, 0o644, true)
}

func (r *clusterRestore) writeFiles() error {
	asRead := *r.file
	r.file.Secrets = r.secrets
	if err := r.writeKeys(); err != nil {
		return err
	}
	noteRecoveryFile(r.app, &asRead, r.files)
	return r.writeInventory(r.inventoryText, r.settingsText)
}

func (r *clusterRestore) writeFilesOnly() error {
	if err := r.writeFiles(); err != nil {
		return err
	}
	defer r.app.Infof("Next: review the inventory file, then repeat the command with --own-inventory instead of --files-only")
	return r.printResult("Wrote %s, and the keys.", r.files.Inventory)
}

// runSteps runs the steps, each of which may be repeated.
func (r *clusterRestore) runSteps(ctx context.Context) error {
	a := r.app
	steps := []initStep{
		{progress: "Writing the keys and the inventory", run: r.prepareDirectory},
		{progress: "Installing", run: r.cluster.Install},
		{progress: "Starting the nodes", run: r.cluster.Start},
		{progress: "Restoring", run: r.restoreData},
		{progress: "Making you an admin, and testing the cluster", run: r.verify},
	}
	// State backups from now on fit only a full backup of the restored cluster.
	if r.cluster.Inventory.Backup.IsDeclared() {
		steps = append(steps, initStep{progress: "Making a new backup", run: r.backUp})
	}
	for i, step := range steps {
		err := ctx.Err()
		if err == nil {
			a.Infof("[%d/%d] %s", i+1, len(steps), step.progress)
			err = step.run(ctx)
		}
		if err != nil {
			a.Infof("The restore is not finished. Run the same command again to continue.")
			return err
		}
	}
	if err := os.Remove(r.progressFile()); err != nil {
		return err
	}
	err := r.printResult("The cluster %s is restored, and you are an admin with the handle %s.", r.cluster.Inventory.Cluster, r.handle)
	cmdutil.PrintProfileStatus(a, a.Settings.Profile.Name)
	if r.report == nil || hasWithheldTokens(r.report.Tokens) {
		a.Infof("Restored tokens are disabled by default, because a login token may have been revoked since the backup. To "+
			"enable one that wasn't revoked: %s", r.reviveCommand())
	}
	if others := recovery.DescribeOtherAdmins(r.admins(), r.handle); others != "" {
		a.WarnAlways("%s. If an admin's key was lost, replace it with `unibusctl recovery use`, or revoke it with `unibusctl user revoke`.", others)
	}
	if warning := r.describeDroppedSite(); warning != "" {
		a.WarnAlways("%s", warning)
	}
	a.Infof("For the remaining steps, see: unibusctl help recover")
	return err
}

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
	return r.saveProgress()
}

func (r *clusterRestore) restoreData(ctx context.Context) error {
	if r.progress.IsRestored {
		return nil
	}
	a := r.app
	busSeed := filepath.Join(r.files.Secrets, cmdutil.MembershipBusSeedFile)
	err := withRawState(ctx, a, a.Endpoints().DialOps, busSeed, func(ctx context.Context, live *admin.Live, rooms *backup.Rooms) error {
		report, err := restoreInto(ctx, a, live, rooms, r.backup.Restorable, r.options)
		if err != nil {
			return err
		}
		r.report = &report
		if a.JSON { // the result has the report
			return report.StreamsError()
		}
		return cmp.Or(printRestore(a, report), report.StreamsError())
	})
	if err != nil {
		return err
	}
	r.progress.IsRestored = true
	return r.saveProgress()
}

func (r *clusterRestore) verify(ctx context.Context) error {
	if _, err := r.becomeAdmin(ctx, true); err != nil {
		return err
	}
	return verifyCluster(ctx, r.app, r.files)
}

func (r *clusterRestore) backUp(ctx context.Context) error {
	_, err := makeVerifiedBackup(ctx, r.app, r.files)
	if err != nil {
		r.app.Infof("The cluster is restored, and is serving clients. Only the backup taken after the restore failed.")
	}
	return err
}

func (r *clusterRestore) reviveCommand() string {
	access := r.backup.Access
	command := bus.Command("unibusctl --direct restore %s --signer %s --age-identity %s --merge --without-messages --without-files",
		access.Name, access.Signer, r.backupKeyFile())
	if isListedName(access.Name) && access.Where != string(r.cluster.Inventory.Backup.Place) {
		command += bus.Command(" --backups %s", access.Where)
		for _, file := range r.site.secrets.Value() {
			command += bus.Command(" --backup-secret %s", file)
		}
	}
	for _, user := range r.options.Revoked { // the tokens that they have seen stay dead
		command += bus.Command(" --revoked %s", user)
	}
	return command + " --revive-tokens ID"
}

// backupKeyFile returns the file that reads the newest backups. After a change of the key, that is not the first one.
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
