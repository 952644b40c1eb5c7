package backupcmd

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"time"

	"filippo.io/age"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/supervisor"
	"unibus.internal/internal/backup/backups"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/control/audit"
)

// backupJob is one run of unibus-backup@.service.
type backupJob struct {
	name, node                   string
	dir, workDir, credentialsDir string
	appliedPath                  string // the node's record of the applied inventory

	scratchDirs  []string             // the fields from here on are set by load
	schedule     *backups.Declaration // nil if no backups are scheduled
	recipients   []age.Recipient
	secrets      map[string][]byte // upload credentials, by file name
	appliedFiles map[string][]byte // nodes.env and nats.conf, to include in backups
}

func backupRunCommand(a *cmdutil.App) *cli.Command {
	var j backupJob
	return &cli.Command{
		Name: "run", ArgsUsage: "JOB", Usage: "run any scheduled backup that is due (used by the nodes' timers)", Hidden: true,
		Description: "Takes this node's scheduled backup if one is due. The systemd timers on each node call this command. Set\n" +
			"JOB to full for a complete backup, or to state for one without messages and files. Use full-now or\n" +
			"state-now to run a backup even if it isn't due.\n\n" +
			"   unibusctl backup run --node n1 --credentials DIR --work-dir DIR --dir DIR full",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "node", Required: true, Usage: "`NAME` of this node", Destination: &j.node},
			&cli.StringFlag{Name: "credentials", Required: true, Usage: "`DIR` containing the backup settings and keys", Destination: &j.credentialsDir},
			&cli.StringFlag{
				Name: "work-dir", Required: true, Usage: "private working `DIR` for the upload command and its credentials", Destination: &j.workDir,
			},
			&cli.StringFlag{Name: "dir", Required: true, Usage: "`DIR` in which to store backups", Destination: &j.dir},
			&cli.StringFlag{Name: "applied", TakesFile: true, Usage: "`FILE` with the applied inventory", Destination: &j.appliedPath},
		},
		Before: cmdutil.ParseArgs(cmdutil.StringArg(&j.name)),
		Action: func(c *cli.Context) error {
			if err := j.load(a); err != nil || j.schedule == nil {
				return err
			}
			switch j.name {
			case remote.BackupJobFull, remote.BackupJobFullNow:
				return j.runFull(c.Context, a)
			case remote.BackupJobState, remote.BackupJobStateNow:
				return j.runState(c.Context, a)
			}
			return clierr.Usagef("JOB must be full, state, full-now or state-now")
		},
	}
}

// load reads the job's settings, and writes the upload credentials to the work directory, where the upload command
// finds them. If no backups are scheduled, it leaves j.schedule nil and does nothing else.
func (j *backupJob) load(a *cmdutil.App) (err error) {
	j.schedule, err = backups.ReadDeclaration(filepath.Join(j.credentialsDir, backups.DeclarationFile))
	if err != nil || j.schedule == nil {
		return err
	}
	if j.recipients, err = ReadRecipients(j.schedule.Recipients, "" /* no file */); err != nil {
		return err
	}

	if err := j.readSecrets(); err != nil {
		return fmt.Errorf("cannot read the credentials for uploading backups: %w", err)
	}

	// List the directories that are deleted after the job, so that a backup left in one of them isn't taken as stored.
	j.scratchDirs = []string{j.workDir}
	if isSystemdUnit := a.Getenv("RUNTIME_DIRECTORY") == j.workDir; isSystemdUnit { // the unit has PrivateTmp, so these are its own too
		j.scratchDirs = append(j.scratchDirs, "/tmp", "/var/tmp")
	}

	for name, secret := range j.secrets {
		if err := os.WriteFile(filepath.Join(j.workDir, filepath.Base(name)), secret, 0o600); err != nil {
			return err
		}
	}

	j.appliedFiles, err = readAppliedFiles(j.appliedPath)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		a.WarnAlways("backups won't include nodes.env until you next run unibusctl cluster apply: %v", err)
	}
	return nil
}

// readSecrets reads the upload credentials into j.secrets.
func (j *backupJob) readSecrets() error {
	data, err := os.ReadFile(filepath.Join(j.credentialsDir, path.Base(remote.OffsiteSecretsFile)))
	if err != nil {
		return err
	}
	return json.Unmarshal(data, &j.secrets)
}

// readAppliedFiles returns the contents of nodes.env and nats.conf, by name, from a node's record of what was last
// applied.
func readAppliedFiles(file string) (map[string][]byte, error) {
	data, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	record, err := applied.Parse(data)
	if err != nil {
		return nil, err
	}
	return map[string][]byte{inventory.FileName: []byte(record.Inventory), nodeconf.CommonFile: []byte(record.NATSConf)}, nil
}

func (j *backupJob) seed() string { return filepath.Join(j.credentialsDir, "membership-ctrl.nk") }

// uploadCommand returns the configured upload command, set up to run in the work directory.
func (j *backupJob) uploadCommand(timeout time.Duration) backup.Command {
	return backup.Command{
		Line:       bus.Command("cd %s || exit; ", j.workDir) + j.schedule.Command,
		Environ:    cmdutil.CommandEnviron(),
		Timeout:    timeout,
		Supervisor: new(supervisor.Supervisor),
		Hint:       "check the backup destination, its credentials, and BACKUP_PLACE or BACKUP_COMMAND in nodes.env. The node retries the upload automatically",

		ScratchDirs: j.scratchDirs, // deleted afterwards, so a backup left in one doesn't count as stored
	}
}

// digestOfSettings returns a hash of values, for detecting that settings have changed.
func digestOfSettings(values ...any) string {
	data, _ := json.Marshal(values) // can't fail, because the values were read from JSON
	return fmt.Sprintf("%x", sha256.Sum256(data))
}

// runFull makes and uploads this node's full backup if one is due, or in any case for the job full-now. It does nothing
// on a node that isn't configured to make full backups, unless the job is full-now, which fails there.
func (j *backupJob) runFull(ctx context.Context, a *cmdutil.App) error {
	isForced := j.name == remote.BackupJobFullNow
	switch isListed := slices.Contains(j.schedule.Nodes, j.node); {
	case !isListed && isForced:
		return bus.E(bus.Conflict, "the cluster's current settings don't schedule full backups on node %s", j.node).WithHint("unibusctl cluster apply")
	case !isListed:
		return nil
	}

	lock, err := backup.LockDir(j.dir)
	if err != nil {
		return err
	}
	defer lock.Close() //nolint:errcheck // nothing was written to it

	return backup.Scheduler{
		Declaration: j.schedule,
		Node:        j.node,
		Dir:         j.dir,
		// These digests let the scheduler detect a change of settings or of the destination.
		Settings:    digestOfSettings(j.schedule, j.secrets),
		Destination: digestOfSettings(j.schedule.Command, j.secrets),
		IsForced:    isForced,
		Now:         a.Now,
		Create:      func(ctx context.Context, to backup.Target) (backup.Summary, error) { return j.create(ctx, a, to) },
		Upload: func(ctx context.Context, name string, file io.Reader, size int64) error {
			if err := uploadWithStallTimeout(ctx, a, j.uploadCommand(farDeadline).UploadFrom, name, file, size); err != nil {
				return err
			}
			return a.Printf("copied %s: %d bytes", name, size)
		},
		Report: func(ctx context.Context, report backups.NodeReport, offsite *bus.BackupInfo) error {
			return j.report(ctx, a, report, offsite)
		},
	}.Run(ctx)
}

// create writes a full backup to destination, records it in the audit log and prints its summary. It retries if a node
// fails midway. If the backup never started, the error is a *backup.NotBegunError.
func (j *backupJob) create(ctx context.Context, a *cmdutil.App, destination backup.Target) (summary backup.Summary, err error) {
	destination.Applied = j.appliedFiles
	busSeed := filepath.Join(j.credentialsDir, "membership-bus.nk")

	hasBegun := false
	mayRetry := func() bool { return summary.File == "" } // retry only if no file was written
	dial := cmdutil.DialMembership(a, j.seed())
	err = withStoredDataAndRetries(ctx, a, dial, busSeed, mayRetry, func(ctx context.Context, live *admin.Live, rooms *backup.Rooms) error {
		if live.View.State().UserRecordCount() == 0 {
			return backup.ErrNoUsers
		}
		hasBegun = true

		everything := backup.Contents{Messages: true, Files: true}
		accounts := backup.AccountOptions{Login: accountLogin(ctx, a, live, j.seed())}
		summary, err = backup.Create(ctx, destination, live.View, rooms, everything, accounts, j.recipients, audit.SeedSigner(j.seed()))
		if err != nil {
			return err
		}

		auditBackup(ctx, a, live, summary, true /* isMembershipKey */)
		return printBackup(a, summary, "wrote")
	})

	if err != nil && !hasBegun {
		err = &backup.NotBegunError{Err: err}
	}
	return summary, err
}

// report saves this node's backup status, and the newest off-site backup, in the cluster's record of backups.
func (j *backupJob) report(ctx context.Context, a *cmdutil.App, report backups.NodeReport, offsite *bus.BackupInfo) error {
	nc, err := dialWhenReady(ctx, cmdutil.DialMembership(a, j.seed()))
	if err != nil {
		return err
	}
	defer nc.Close()

	_, err = backups.Update(ctx, nc, a.Now(), func(r *backups.Record) {
		if r.Nodes == nil {
			r.Nodes = map[string]backups.NodeReport{}
		}
		r.Nodes[j.node] = report
		r.Offsite = backups.Newer(r.Offsite, offsite, a.Now())
		r.Timer = nil // scheduled backups replace any manual timer
	})
	return err
}

// runState uploads a state backup (users and permissions) if anything has changed since the last one, or in any case
// for the job state-now. It does nothing unless backups are uploaded off-site.
func (j *backupJob) runState(ctx context.Context, a *cmdutil.App) error {
	if j.schedule.Command == "" {
		return nil
	}

	dir := filepath.Join(j.dir, ".state")
	lock, err := backup.LockDir(dir)
	if err != nil {
		return err
	}
	defer lock.Close() //nolint:errcheck // nothing was written to it

	// The backup cursor tracks only changes to records. To also upload after a change of the inventory, key or
	// destination, compare a digest of those with the one saved at the last upload.
	settingsFile := filepath.Join(dir, "settings")
	settings := digestOfSettings(j.schedule, j.secrets, j.appliedFiles)
	uploadedSettings, _ := os.ReadFile(settingsFile) // an error only causes one extra upload
	hasChanged := string(uploadedSettings) != settings

	return runBackupState(ctx, a, backupStateOptions{
		command:        j.uploadCommand(stateExecTimeout),
		membershipSeed: j.seed(),
		always:         hasChanged || j.name == remote.BackupJobStateNow,
		declaration:    j.schedule,
		node:           j.node,
		applied:        j.appliedFiles,
		afterUpload: func() error {
			if !hasChanged {
				return nil
			}
			return localfile.Replace(settingsFile, []byte(settings), 0o600)
		},
	}, j.schedule.Recipients)
}
