package backupcmd

import (
	"context"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/cli/unibusctl/internal/supervisor"
	"unibus.internal/internal/backup/backups"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/rescue"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
)

const (
	// stateExecTimeout limits the --exec command that uploads a state backup. It leaves time for a second attempt within five
	// minutes of a change.
	stateExecTimeout = 90 * time.Second
	// stateReadTimeout bounds a state backup, excluding the time of the --exec command.
	stateReadTimeout = 3 * time.Minute
)

type backupStateOptions struct {
	command         backup.Command
	membershipSeed  string
	recipientsFile  string
	always, disable bool

	// These are set only for scheduled backups, which the inventory configures.
	declaration *backups.Declaration
	node        string
	applied     map[string][]byte
	afterUpload func() error
}

func backupStateCommand(a *cmdutil.App) *cli.Command {
	var o backupStateOptions
	return &cli.Command{
		Name: "state", Usage: "upload a backup of users and permissions if they have changed",
		Description: "Creates a state backup: a small backup of users, rooms and permissions, without messages or files. It is\n" +
			"piped to the --exec command, which gets the file name in UNIBUS_BACKUP_NAME.\n\n" +
			"If you set up off-site backups with `unibusctl backup declare`, the nodes already take state backups. In\n" +
			"a manual setup, enable unibus-backup-state.timer to run this command every minute on each node. If the\n" +
			"whole cluster is lost, you then lose at most five minutes of changes to users and permissions. To restore\n" +
			"a state backup, pass the newest file to `unibusctl restore` with --state-backup.\n\n" +
			"   unibusctl --direct backup state --recipients-file backup.key.pub \\\n" +
			"      --exec 'rclone rcat offsite:unibus/$UNIBUS_BACKUP_NAME'",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name:        "exec",
				Usage:       "shell `COMMAND` that uploads its stdin, and exits with code 0 on success",
				Destination: &o.command.Line,
			},
			&cli.DurationFlag{
				Name: "exec-timeout", Value: stateExecTimeout,
				Usage: "stop the --exec command after this `TIME`", Destination: &o.command.Timeout,
			},
			&cli.StringFlag{
				Name: "membership-seed", TakesFile: true,
				Usage: "log in with the membership service's seed `FILE` (membership-ctrl.nk) instead of the operator key", Destination: &o.membershipSeed,
			},
			&cli.StringSliceFlag{Name: "recipient", Usage: "encrypt the backup to the age public key `age1...` (repeat)"},
			&cli.StringFlag{
				Name: "recipients-file", TakesFile: true, EnvVars: []string{"UNIBUS_BACKUP_RECIPIENTS"},
				Usage: "encrypt the backup to the age public keys in `FILE`, one per line", Destination: &o.recipientsFile,
			},
			// An installed unibus-backup-state.service may pass this flag.
			&cli.StringFlag{Name: "state", TakesFile: true, Usage: "has no effect: the cluster tracks the uploads, so `FILE` is never used"},
			&cli.BoolFlag{Name: "always", Usage: "upload even if nothing has changed, for example to test a new command", Destination: &o.always},
			&cli.BoolFlag{
				Name:  "disable",
				Usage: "turn off the alert about overdue state backups, without uploading; stop the timers first", Destination: &o.disable,
			},
		},
		Action: func(c *cli.Context) error {
			switch {
			case o.disable && (c.IsSet("exec") || o.always):
				return clierr.Usagef("--disable can't be combined with --exec or --always, which only apply when uploading a backup")
			case !o.disable && strings.TrimSpace(o.command.Line) == "":
				return clierr.Usagef("--exec COMMAND is missing or empty: specify the shell command that uploads the backup")
			case o.command.Timeout <= 0:
				return clierr.Usagef("--exec-timeout must be a positive duration, such as 90s")
			}
			return runBackupState(c.Context, a, o, c.StringSlice("recipient"))
		},
	}
}

// runBackupState implements `backup state`. It uploads a state backup, which holds the records of users, rooms and
// permissions, if they have changed since the last upload. With --disable, it turns off the alert about overdue state
// backups instead.
//
// A backup.StateCopier does the work. This function configures one step by step, runs it, and prints the result.
func runBackupState(ctx context.Context, a *cmdutil.App, o backupStateOptions, recipients []string) (err error) {
	// Set up the operator's upload command, and whom to encrypt the backup for.
	o.command.Environ = cmdutil.CommandEnviron()
	o.command.Supervisor = new(supervisor.Supervisor)

	// Applied holds the cluster's configuration files, which a scheduled backup includes.
	uploader := backup.StateCopier{Upload: o.command.Upload, Applied: o.applied, Node: o.node, Always: o.always, Now: a.Now, Warn: a.WarnAlways}
	if !o.disable {
		if uploader.Recipients, err = ReadRecipients(recipients, o.recipientsFile); err != nil {
			return err
		}
	}

	seed, dial, err := backupLogin(a, o.membershipSeed)
	if err != nil {
		return err
	}

	ctx, cancel := a.WithTimeout(ctx, stateReadTimeout+o.command.Timeout)
	defer cancel()
	nc, err := dialWhenReady(ctx, dial)
	if err != nil {
		return err
	}
	defer nc.Close()

	// The cursor marks how far the records have been uploaded. The cluster stores it, so that the nodes don't all upload
	// the same changes.
	uploader.Cursors = backup.ClusterCursor{Conn: nc}
	if o.declaration != nil { // a backup that is scheduled in the inventory
		uploader.Cursors = backups.StateCursor{Conn: nc, Declaration: o.declaration}
	}

	if o.disable {
		return disableStateBackups(ctx, a, uploader.Cursors)
	}

	uploader.Signer = audit.SeedSigner(seed)

	// Writes is the cheap test for changes: it asks the cluster what was written after the cursor.
	uploader.Writes = func(ctx context.Context, cursor rescue.StateCursor) (rescue.Writes, error) {
		return cursor.WritesAfter(ctx, nc)
	}

	// Source loads all records, which is costly. Run calls it at most once, and only if a backup may be needed. So live
	// stays nil unless there is something to close after Run.
	var live *cmdutil.DirectBackend
	uploader.Source = func(ctx context.Context) (_ backup.StateSource, err error) {
		if live, err = a.OpenLive(ctx, cmdutil.LiveOptions{Dial: dial, Raw: true, SyncTimeout: InitialSyncTimeout}); err != nil {
			return nil, err
		}
		return backup.ViewSource{View: live.View}, nil
	}

	result, err := uploader.Run(ctx)
	if live != nil {
		live.Close()
	}
	if err != nil {
		return err
	}

	if result.Copied && o.afterUpload != nil {
		if err := o.afterUpload(); err != nil {
			return err
		}
	}
	return printStateBackup(a, result)
}

// dialWhenReady connects to the cluster, and waits until its records can be read, for example after a leader election.
func dialWhenReady(ctx context.Context, dial func(context.Context) (*nats.Conn, error)) (*nats.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, InitialSyncTimeout)
	defer cancel()
	nc, err := dial(ctx)
	if err != nil {
		return nil, err
	}

	for {
		attemptCtx, cancel := context.WithTimeout(ctx, stream.APITimeout)
		_, err := stream.ClusterLevel(attemptCtx, stream.JetStream(nc))
		cancel()
		if err == nil {
			return nc, nil
		}
		if tick.Pause(ctx, 250*time.Millisecond) != nil {
			nc.Close()
			return nil, err
		}
	}
}

// disableStateBackups marks state backups as disabled in their cursor, which turns off the alert about overdue ones
// until the next run.
func disableStateBackups(ctx context.Context, a *cmdutil.App, cursors backup.CursorStore) error {
	cursor, err := cursors.Load(ctx)
	if err != nil {
		return err
	}

	if cursor.Enabled() {
		cursor.Disabled = true
		cursor.PendingSince = time.Time{} // no change is waiting to be uploaded any more
		if _, err := cursors.Store(ctx, cursor); err != nil {
			return err
		}
	}
	return a.PrintResult(map[string]bool{"disabled": true}, "state backups are disabled until a timer runs again; no alert watches them")
}

// printStateBackup prints the result of a state backup. Without --json it writes to stdout only if a new file was made, so
// that a timer running with --quiet logs one line per backup.
func printStateBackup(a *cmdutil.App, result backup.StateResult) error {
	switch {
	case result.Copied || a.JSON: // a new backup was uploaded
		return a.PrintResult(result, "your upload command accepted backup %s: %d bytes, signed by %s; nothing was read back to verify the copy", result.Name, result.Bytes, result.Signer)
	case result.Name == "":
		a.Infof("nothing to back up: the cluster has no users yet")
	default:
		a.Infof("no new backup is needed: nothing has changed since %s", result.Name)
	}
	return nil
}

// stateBackupFlags returns the flags that name a newer state backup to use in `restore` and `backup drill`.
func stateBackupFlags(source *backupSource) []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{
			Name: "state-backup", TakesFile: true, Usage: "restore users, rooms, members and room keys from this newer state backup `FILE`",
			Destination: &source.statePath,
		},
		&cli.StringFlag{
			Name:  "state-signer",
			Usage: "require a state backup signed by the public key `U...`; default: the same as for the main backup", Destination: &source.stateSigner,
		},
	}
}
