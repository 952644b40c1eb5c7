package backupcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/consequence"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/cli/unibusctl/internal/ops/lint"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/control/rescue"
	"unibus.internal/internal/wording"
)

func RestoreCommand(a *cmdutil.App) *cli.Command {
	var source backupSource
	var o backup.Options
	var room bus.RoomID
	var account bus.AppAccount
	var onlyStream, busSeed string
	return &cli.Command{
		Name: "restore", ArgsUsage: "[FILE]", Usage: "restore a stream, account, room or whole cluster from a backup",
		Description: "Restores data without overwriting what is already there. Run it in the cluster directory: it fetches the\n" +
			"newest backup that contains what you ask for, shows it and asks for confirmation. To choose a backup, set\n" +
			"FILE to a name from `unibusctl backup list`, or to a local file with --direct. If the command is\n" +
			"interrupted, run it again.\n\n" +
			"To restore an application account's missing streams, use --account, and add --stream for a single stream.\n" +
			"If that stream exists with different messages, the command exits with code 1. Use --as to restore a copy\n" +
			"under another name.\n\n" +
			"To restore one room's messages and files into a running cluster, use --room. This works even if the room\n" +
			"was purged.\n\n" +
			"To restore everything into an empty cluster, pass FILE without --account or --room. Users, rooms and members come from " +
			"the state backups on the nodes' own disks if those are newer, so that removed access stays removed.\n\n" +
			"If the nodes have no such state backups, for example on new hosts, you must say who has lost access since the backup, with " +
			"--revoked USER or --revoked none. If you have a newer off-site state backup, add --state-backup too.\n\n" +
			"Users who are revoked in either the cluster or the backup stay revoked. A username that is already in use stays with its " +
			"current user. The backup's login tokens are listed, but they won't work unless you use --revive-tokens.\n\n" +
			"   unibusctl restore --account shop --stream ORDERS\n" +
			"   unibusctl restore unibus-20261226T020005Z-n1.backup --room ops\n" +
			"   unibusctl --direct restore unibus.backup --dry-run",
		Flags: slices.Concat(backupReadFlags(&source), source.searchFlags(), stateBackupFlags(&source), contentFlags(&o.Contents, &o.Accounts), []cli.Flag{
			cmdutil.BusSeedFlag(&busSeed),
			MergeFlag(&o.Merge),
			cmdutil.RevokedFlag(&o.Statement),
			&cli.StringSliceFlag{
				Name: "ignore-backup", Usage: "don't use the nodes' state backup `NAME`, now or in later restores; revocations recorded only there are lost (repeat)",
				Action: cmdutil.ParseIntoList(&o.Ignored, cmdutil.ParseString),
			},
			cmdutil.ReviveTokensFlag(&o.ReviveTokens),
			&cli.StringFlag{Name: "room", Usage: "restore only the messages and files of `ROOM`", Action: cmdutil.ParseInto(&room, bus.ParseRoomID)},
			&cli.StringFlag{
				Name:   "account",
				Usage:  "restore only the streams of the application account `NAME`",
				Action: cmdutil.ParseInto(&account, bus.ParseAppAccount),
			},
			&cli.StringFlag{Name: "stream", Usage: "with --account: restore only the stream `NAME`", Destination: &onlyStream},
			&cli.StringFlag{
				Name: "as", Usage: "with --stream: restore to a separate stream `NAME`, for reading only",
				Action: cmdutil.ParseInto(&o.Accounts.As, streamio.ParseStreamName),
			},
			ReplaceEmptyFlag(&o.Accounts),
			&cli.BoolFlag{Name: "dry-run", Usage: "show what would be restored, without changing anything", Destination: &o.DryRun},
		}),
		Before: cmdutil.ParseArgs(source.fileArg()),
		Action: func(c *cli.Context) error {
			source.wanted = backup.Wanted{Room: room, Account: account, Stream: onlyStream}
			if err := checkRestoreFlags(c, source, o); err != nil {
				return err
			}

			switch {
			case c.IsSet("account"):
				return runRestoreAccount(c.Context, a, source, account, onlyStream, o)
			case c.IsSet("room"):
				return runRestoreRoom(c.Context, a, source, room, o, busSeed)
			}
			return runRestore(c.Context, a, source, o, busSeed)
		},
	}
}

// checkRestoreFlags returns a usage error if the flags of `restore` don't fit together.
func checkRestoreFlags(c *cli.Context, source backupSource, o backup.Options) error {
	onlyStream := source.wanted.Stream
	switch {
	case source.path == "" && source.wanted == backup.Wanted{}:
		return &clierr.UsageError{
			Problem: "FILE is missing: specify a backup, or choose what to restore with --account NAME --stream NAME, or --room ROOM",
			Next:    "unibusctl restore --help; for a lost cluster: unibusctl recovery restore --help",
		}
	case c.IsSet("stream") && !c.IsSet("account"):
		return clierr.Usagef("--stream must be used with --account")
	case c.IsSet("as") && (onlyStream == "" || o.Accounts.As == onlyStream):
		return clierr.Usagef("--as needs --stream, and the two names must differ: --as restores a copy of that stream under a new name")
	case c.IsSet("account"):
		for _, other := range []string{"room", "merge", "revoked", "ignore-backup", "revive-tokens", "state-backup", "skip-account", "without-messages"} {
			if c.IsSet(other) {
				return clierr.Usagef("--account restores the streams of one account and nothing else, so it can't be combined with --%s", other)
			}
		}
	case c.IsSet("room") && (o.Merge || o.IsGiven):
		return clierr.Usagef("--room doesn't restore users, so it can't be combined with --merge or --revoked")
	case c.IsSet("room") && c.IsSet("revive-tokens"):
		return clierr.Usagef("--room doesn't restore users, so it can't be combined with --revive-tokens")
	case c.IsSet("room") && (source.statePath != "" || len(o.Ignored) > 0):
		return clierr.Usagef("--room doesn't restore users, so it can't be combined with --state-backup or --ignore-backup")
	}
	return nil
}

// runRestore restores a whole backup into the cluster, after asking for confirmation, and prints the report.
// busSeedPath is the value of --bus-seed: the key for the NATS account that stores the messages and files of rooms.
func runRestore(ctx context.Context, a *cmdutil.App, source backupSource, o backup.Options, busSeedPath string) error {
	if err := source.findRestoreTarget(a); err != nil {
		return err
	}
	opened, err := openBackupToRestore(ctx, a, source, o)
	if err != nil {
		return err
	}
	defer opened.Close()

	err = WithStoredData(ctx, a, a.Endpoints().DialOps, "" /* no room data */, func(ctx context.Context, live *admin.Live, _ *backup.Rooms) error {
		return opened.UseEvidence(ctx, &a.Console, live, o)
	})
	if err != nil {
		return err
	}
	if err := opened.CheckUsersExist(o.Revoked); err != nil { // the users that --revoked names must be in the backup
		return err
	}

	busSeedPath, err = findRestoreBusSeed(a, opened, o.Contents, busSeedPath)
	if err != nil {
		return err
	}

	cmdutil.WarnOfKnownTokens(a, opened.KnownTokens(o, a.Now()))
	if !o.DryRun {
		if err := a.Confirm(fmt.Sprintf("restore the cluster's data as it was at %s?", opened.StateAt().UTC().Format(time.RFC3339))); err != nil {
			return err
		}
	}

	// Connect and restore. live gives access to the stored users and permissions, and rooms to the messages and files.
	return WithStoredData(ctx, a, a.Endpoints().DialOps, busSeedPath,
		func(ctx context.Context, live *admin.Live, rooms *backup.Rooms) error {
			report, err := RestoreInto(ctx, a, live, rooms, opened.Restorable, o)
			if err != nil {
				return err
			}

			// Deferred, so that this advice appears after the report.
			defer cmdutil.ExplainWithheldTokens(a, report.Tokens)
			if o.Merge {
				defer adviseRestart(a, report)
			}
			return cmp.Or(PrintRestore(a, report), report.StreamsError())
		})
}

// findRestoreBusSeed returns the path of the key for room data, where given is the value of --bus-seed. It returns "" if
// the restore can do without. A missing key is an error only if messages or files are to be restored.
func findRestoreBusSeed(a *cmdutil.App, opened openedBackup, contents backup.Contents, given string) (string, error) {
	if !opened.HasRoomData() {
		return "", nil
	}

	path, err := cmdutil.FindBusSeed(given, a.Settings.OpsSeed, skipRoomDataHint)
	if err != nil && !contents.Any() {
		a.Infof("WARNING: key file %s is missing, so archived rooms get no stream for storing their messages in this restore. Future "+
			"backups need those streams. To create them, pass the key with --bus-seed FILE.",
			cmdutil.MembershipBusSeedFile)
		return path, nil
	}
	return path, err
}

// RestoreInto waits for the cluster's replicas, and then restores a whole backup through the connections live and
// rooms.
func RestoreInto(ctx context.Context, a *cmdutil.App, live *admin.Live, rooms *backup.Rooms,
	r *backup.Restorable, o backup.Options,
) (backup.Report, error) {
	if err := backup.WaitReplicas(ctx, live.Conn); err != nil {
		return backup.Report{}, err
	}

	// The caller has warned about what the backup shows. A running cluster may know of more people who have left.
	isWarnedOf := map[string]bool{}
	for _, t := range r.KnownTokens(o, a.Now()) {
		isWarnedOf[t.ID] = true
	}
	known := r.KnownTokens(o, a.Now(), live.View.State())
	cmdutil.WarnOfKnownTokens(a, slices.DeleteFunc(known, func(t rescue.RestoredToken) bool { return isWarnedOf[t.ID] }))

	if err := backup.RememberIgnored(ctx, live.Conn, o); err != nil {
		return backup.Report{}, err
	}

	o.Accounts.Login = accountLogin(ctx, a, live, a.Settings.OpsSeed)
	report, err := r.Restore(ctx, live, rooms, o, a.Infof)
	if err != nil {
		return report, explainInterrupt(ctx, o, err)
	}
	warnOfKeylessRooms(ctx, a, live, r)
	return report, nil
}

// warnOfKeylessRooms warns about the encrypted rooms that a restore brings back without a key.
func warnOfKeylessRooms(ctx context.Context, a *cmdutil.App, live *admin.Live, r *backup.Restorable) {
	rooms, err := r.FindKeylessRooms(ctx, live.Conn)
	if err != nil {
		a.WarnAlways("%v", err)
	}
	for _, room := range rooms {
		a.WarnAlways("the backup has no key for the encrypted room %s, so nobody can send to it. To make a new key, its creator runs `%s` "+
			"and then `%s`.", room, bus.Command("unibusctl room verify %s --accept", room), bus.Command("unibusctl room rekey %s", room))
	}
}

// runRestoreRoom implements `restore --room`. It restores one room's messages and files, after asking for confirmation.
// busSeed is the value of --bus-seed.
func runRestoreRoom(ctx context.Context, a *cmdutil.App, source backupSource, room bus.RoomID, o backup.Options, busSeed string) error {
	if err := source.findRestoreTarget(a); err != nil {
		return err
	}
	busSeed, err := cmdutil.FindBusSeed(busSeed, a.Settings.OpsSeed, "unibusctl backup extract")
	if err != nil {
		return err
	}

	opened, err := openBackupToRestore(ctx, a, source, o)
	if err != nil {
		return err
	}
	defer opened.Close()

	if !o.DryRun {
		if err := a.Confirm(fmt.Sprintf("restore the contents of room %s from the backup taken at %s? The room's most recent "+
			"members will be able to read them again", room,
			opened.CreatedAt.UTC().Format(time.RFC3339))); err != nil {
			return err
		}
	}

	return WithStoredData(ctx, a, a.Endpoints().DialOps, busSeed,
		func(ctx context.Context, live *admin.Live, rooms *backup.Rooms) error {
			report, err := opened.RestoreRoom(ctx, live, rooms, room, o, a.Infof)
			if err != nil {
				return err
			}

			if a.JSON {
				return cmp.Or(a.Print(report, nil), report.SkippedRoomError())
			}
			printRestoredRooms(a, report)
			if report.DryRun {
				return cmp.Or(a.Printf("dry run: nothing was written"), report.SkippedRoomError())
			}
			return report.SkippedRoomError()
		})
}

func backupExtractCommand(a *cmdutil.App) *cli.Command {
	var source backupSource
	var room bus.RoomID
	var out string
	return &cli.Command{
		Name: "extract", ArgsUsage: "[FILE]", Usage: "extract one room's messages and files to a directory",
		Description: "Reads a room from a backup without restoring it. Messages are written to DIR/messages.jsonl, in the\n" +
			"format of `unibusctl room history --json`, and files to DIR/files/. This includes anything deleted since\n" +
			"the backup. Encrypted rooms can't be extracted, because only their members can read them.\n\n" +
			"By default, the newest backup that contains the room is used. To choose another, set FILE to a local file\n" +
			"or a name from `unibusctl backup list`.\n\n" +
			"   unibusctl backup extract --room ops --out ops",
		Flags: append(slices.Concat(backupReadFlags(&source), source.searchFlags()),
			&cli.StringFlag{Name: "room", Required: true, Usage: "`ROOM` to extract", Action: cmdutil.ParseInto(&room, bus.ParseRoomID)},
			&cli.StringFlag{Name: "out", Required: true, TakesFile: true, Usage: "new `DIR` to extract into", Destination: &out}),
		Before: cmdutil.ParseArgs(source.fileArg()),
		Action: func(c *cli.Context) error {
			source.wanted.Room = room
			if out == "-" {
				return clierr.Usagef("--out needs the name of a new directory: several files cannot go to stdout")
			}

			opened, err := openRestorableBackup(c.Context, a, source)
			if err != nil {
				return err
			}
			defer opened.Close()

			extracted, err := opened.Extract(room, out)
			if err != nil {
				return err
			}
			return a.Print(extracted, func(t table.Writer) {
				t.AppendRows([]table.Row{{"directory", extracted.Dir}, {"messages", extracted.Messages}, {"files", extracted.Files}})
			})
		},
	}
}

func backupDrillCommand(a *cmdutil.App) *cli.Command {
	var source backupSource
	var o backup.Options
	var server string
	source.isDrill = true
	return &cli.Command{
		Name: "drill", ArgsUsage: "[FILE]", Usage: "test a backup by restoring it into a temporary cluster",
		Description: "Starts three temporary NATS servers on localhost, restores a backup into them, verifies the data and\n" +
			"removes the servers. Your real cluster isn't changed.\n\n" +
			"Run it in the cluster directory to test the backups that `unibusctl recovery restore` would choose: the\n" +
			"newest complete backup, with the newest users and permissions from any backup. They come from the backup\n" +
			"destination (BACKUP_PLACE), or from the nodes if there is no destination.\n\n" +
			"To test a single backup, set FILE to a local file or a name from `unibusctl backup list`.\n\n" +
			"   unibusctl backup drill\n" +
			"   unibusctl backup drill unibus.backup --signer U... --age-identity backup.key",
		Flags: slices.Concat(backupReadFlags(&source), source.searchFlags(), stateBackupFlags(&source), contentFlags(&o.Contents, &o.Accounts), []cli.Flag{&cli.StringFlag{
			Name: "nats-server", TakesFile: true,
			Usage: "nats-server `PROGRAM` to run; default: search next to unibusctl, /usr/lib/unibus and PATH", Destination: &server,
		}, IgnoreBackupFlag(&source.ignored)}),
		Before: cmdutil.ParseArgs(source.fileArg()),
		Action: func(c *cli.Context) error {
			opened, err := openRestorableBackup(c.Context, a, source)
			if err != nil {
				return err
			}
			defer opened.Close()

			// Ask only if the backup was chosen automatically and there is a terminal. A drill changes nothing, so
			// scripts don't need --yes.
			if source.path == "" && a.CanAsk() {
				if err := a.Confirm("restore the backup into three temporary servers on this machine?"); err != nil {
					return err
				}
			}

			serverPath, err := lint.FindServer(server)
			if err != nil {
				return bus.E(bus.NotFound, "cannot test the backup, because there "+
					"is no nats-server: %w", err).WithHint("give the path to the binary with --nats-server PROGRAM")
			}
			var report backup.Report
			err = runWithStallTimeout(c.Context, a, func(ctx context.Context) (err error) {
				report, err = opened.Drill(ctx, serverPath, o, a.Verbose, a.Infof)
				return err
			})
			if err != nil {
				return err
			}

			if err := report.StreamsError(); err != nil {
				return cmp.Or(printRestoreReport(a, report), error(bus.E(bus.Internal, "the test restore failed: %s", err.Error())))
			}
			a.Infof("the restore worked; the three temporary servers have been removed")
			return printRestoreReport(a, report)
		},
	}
}

// contentFlags returns the flags that exclude messages, files or accounts, for backup create, restore and drill.
func contentFlags(want *backup.Contents, accounts *backup.AccountOptions) []cli.Flag {
	storeInverse := func(to *bool) func(*cli.Context, bool) error {
		return func(_ *cli.Context, without bool) error { *to = !without; return nil }
	}
	return []cli.Flag{
		&cli.BoolFlag{Name: "without-messages", Usage: "skip application streams and the messages stored in rooms", Action: storeInverse(&want.Messages)},
		&cli.BoolFlag{Name: "without-files", Usage: "skip the files stored in rooms", Action: storeInverse(&want.Files)},
		SkipAccountFlag(accounts),
	}
}

func SkipAccountFlag(accounts *backup.AccountOptions) cli.Flag {
	return &cli.StringSliceFlag{
		Name: "skip-account", Usage: "skip the streams of the application account `NAME` (repeat)",
		Action: cmdutil.ParseIntoList(&accounts.Skip, bus.ParseAppAccount),
	}
}

func ReplaceEmptyFlag(accounts *backup.AccountOptions) cli.Flag {
	return &cli.BoolFlag{
		Name: "replace-empty", Usage: "replace existing application streams that have never stored a message",
		Destination: &accounts.ReplaceEmpty,
	}
}

func IgnoreBackupFlag(to *[]string) cli.Flag {
	return &cli.StringSliceFlag{
		Name:   "ignore-backup",
		Usage:  "skip backup `NAME` if it is corrupted, archived or from another cluster; revocations recorded only there are lost (repeat)",
		Action: cmdutil.ParseIntoList(to, cmdutil.ParseString),
	}
}

func MergeFlag(to *bool) cli.Flag {
	return &cli.BoolFlag{Name: "merge", Usage: "restore into a cluster that already has data, adding only what is missing", Destination: to}
}

// skipRoomDataHint is the hint for an operator who lacks the seed of account BUS.
const skipRoomDataHint = "to skip messages and files, add --without-messages --without-files"

// PrintRestore prints the result of a restore into a real cluster. The output has this order, with the most important
// warning last, where it doesn't scroll away:
//   - the report;
//   - up to which time data was restored;
//   - warnings that disabled keys may work again;
//   - machine keys that a revoked user knows;
//   - access that the cluster has kept although the backup revokes it.
func PrintRestore(a *cmdutil.App, report backup.Report) error {
	// Deferred calls run last to first, so these are in the opposite order.
	defer warnOfWiderAccess(a, report.Wider)
	defer warnOfExposedMachineKeys(a, report.Machines)
	defer warnOfEnabledKeys(a, report.EnabledKeys)

	// EnabledKeys lists only those who were machine users in the backup. Someone may have become one later, and had
	// their key disabled. So add a general note.
	if !report.Current {
		defer a.Infof("A restore can re-enable any key that you disabled after the backup was made, even if its user wasn't a machine " +
			"user in the backup. To disable such a key again, run `unibusctl user set USER --machine --no-key`.")
	}
	if !a.JSON && !report.DryRun {
		defer explainLostChanges(a, report)
	}

	return printRestoreReport(a, report)
}

// explainLostChanges tells the operator up to which time data was restored. With a state backup, users and permissions
// are newer than messages and files.
func explainLostChanges(a *cmdutil.App, report backup.Report) {
	until := report.CreatedAt
	if report.Current {
		a.Infof("messages and files stored after %s are lost. Users and permissions are the newest that the nodes had",
			until.UTC().Format(time.RFC3339))
		return
	}
	if s := report.StateBackup; s != nil {
		a.Infof("messages and files stored after %s are lost", until.UTC().Format(time.RFC3339))
		until = s.CreatedAt
	}
	a.Infof("changes after %s are lost, because the backup was taken at that time. Review who has access: "+
		"unibusctl user list", until.UTC().Format(time.RFC3339))
}

// printRestoreReport prints what a restore or drill did: a table of record counts, the rooms and streams, any
// credentials that were revoked or work again, and a summary.
func printRestoreReport(a *cmdutil.App, report backup.Report) error {
	if a.JSON {
		return a.Print(report, nil)
	}

	err := term.PrintRows(&a.Console, nil, report.Parts,
		table.Row{"part", "in the backup", "there already", "written", "skipped", "unreadable"},
		func(p rescue.PartReport) table.Row {
			return table.Row{p.Part, p.Snapshot, p.Same, p.Written, p.Skipped, p.Unreadable}
		})
	printRestoredRooms(a, report)
	printRestoredStreams(a, report)
	for _, line := range report.DescribeLog() {
		a.Printf("%s", line)
	}

	for _, s := range report.Skipped {
		a.Printf("skipped %s %s: %s", s.Part, s.Key, s.Why)
	}
	for _, u := range report.Revoked {
		a.Printf("revoked %s: the backup says so", u.NKey())
	}
	for _, r := range report.Archived {
		a.Printf("archived room %s: the backup says so", r)
	}
	for _, hook := range report.Hooks {
		switch {
		case hook.KnownTo != "": // a revoked user knows the webhook's secret
			a.Printf("revoked hook %s of room %s, because %s knows its secret: %s makes another", hook.Name, hook.Room,
				hook.KnownTo, bus.Command("unibusctl hook create %s --name %s", hook.Room, hook.Name))
		case report.Current: // the records show that it wasn't revoked
			a.Printf("hook %s of room %s works again", hook.Name, hook.Room)
		default:
			a.Printf("hook %s of room %s works again; if it was revoked since the backup: %s", hook.Name, hook.Room,
				bus.Command("unibusctl hook revoke %s %s", hook.Room, hook.Name))
		}
	}
	cmdutil.PrintRestoredTokens(a, report.Tokens)
	cmdutil.PrintRestoredWorkloads(a, report.Workloads)
	cmdutil.PrintSavedOwners(a, report.Owners)
	for _, p := range report.Unknown {
		a.Printf("not restored: part %s, %d records, of another version of unibus", p.Part, p.Records)
	}

	switch {
	case report.DryRun:
		a.Printf("dry run: nothing was written")
	default:
		a.Printf("restored the backup of %s: %s written, %d read back as they must be, in %d ms",
			report.CreatedAt.UTC().Format(time.RFC3339), wording.Pluralize(report.Written(), "record"), report.Verified, report.ElapsedMS)
		if s := report.StateBackup; s != nil {
			a.Printf("users, rooms and members are those of %s, taken %s", s.File, s.CreatedAt.UTC().Format(time.RFC3339))
		}
	}
	return err
}

// warnOfExposedMachineKeys warns about restored machine users whose keys were created by a user who is revoked.
func warnOfExposedMachineKeys(a *cmdutil.App, machines []backup.KnownMachine) {
	for _, m := range machines {
		a.WarnAlways("revoked user %s has created the key of the machine %s (%s). If they kept a copy, they can still log in as that "+
			"machine. For the steps to retire the key without an outage, run: %s. To replace it immediately, run: %s",
			m.KnownTo, m.Handle, m.Role, bus.Command("unibusctl user revoke %s", m.KnownTo), consequence.ReplaceCommand(m.UserInfo))
	}
}

// warnOfEnabledKeys warns that the restore enables the keys of these machine users, which may have been disabled after
// the backup was made.
func warnOfEnabledKeys(a *cmdutil.App, machines []bus.Handle) {
	const maxListed = 10
	if len(machines) == 0 {
		return
	}

	names := cmdutil.JoinEach(machines[:min(len(machines), maxListed)], func(h bus.Handle) string { return string(h) })
	if len(machines) > maxListed {
		names += fmt.Sprintf(" and %d more (--json lists them all)", len(machines)-maxListed)
	}
	a.WarnAlways("restoring this backup enables the keys of these machine users: %s. If you disabled one of these keys after the "+
		"backup was made, disable it again with `unibusctl user set USER --no-key`, or apply your access file.", names)
}

// warnOfWiderAccess warns about the grants that `restore --merge` has kept although the backup revokes them. It prints even
// with --quiet, so that a job which keeps a standby cluster current reports them.
func warnOfWiderAccess(a *cmdutil.App, wider []rescue.WiderAccess) {
	if len(wider) == 0 {
		return
	}
	a.WarnAlways("this cluster grants more than the backup in %s, because --merge never removes existing permissions. If the backup's "+
		"permissions are the correct ones, restore into an empty cluster instead, or remove the extra access with "+
		"these commands:", wording.Pluralize(len(wider), "place"))
	for _, w := range wider {
		a.WarnAlways("%s: %s", w.What, w.Next) // the extra access, and the command that removes it
	}
}

// printRestoredRooms prints what a restore did with the messages and files of each room, such as "room ops: 120
// messages written, read back".
func printRestoredRooms(a *cmdutil.App, report backup.Report) {
	for _, contents := range report.Contents {
		outcome := map[string]string{
			backup.ActionWrite: "written, read back", backup.ActionSame: "there already",
			backup.ActionSkip: "skipped: " + contents.Reason,
		}[contents.Action]
		if report.DryRun && contents.Action == backup.ActionWrite {
			outcome = "would be written"
		}
		a.Printf("room %s: %d %s %s", contents.Room, contents.Count, contents.Kind, outcome)
	}
}

// explainInterrupt replaces err with a description of what a restore has left behind, if the restore was interrupted or
// timed out. Other errors, and those of a dry run, are returned unchanged.
func explainInterrupt(ctx context.Context, o backup.Options, err error) error {
	const consequenceNote = "unfinished streams can't accept or deliver messages until you repeat the command"
	switch {
	case o.DryRun, ctx.Err() == nil:
		return err
	case errors.Is(context.Cause(ctx), context.DeadlineExceeded), longwork.HasStalled(ctx): // timed out or stalled, rather than interrupted by the user
		return errors.New("fully restored streams are kept, but " + consequenceNote)
	}
	return &clierr.OutcomeError{Err: errors.New("interrupted: " + consequenceNote)}
}
