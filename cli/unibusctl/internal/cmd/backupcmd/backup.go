package backupcmd

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"filippo.io/age"
	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/internal/backup/backups"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/control/audit"
)

func BackupCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "backup", Usage: "schedule, create and test backups",
		Description: "Manages the cluster's encrypted backups. To schedule daily backups, use `unibusctl backup declare`. To\n" +
			"check that you can restore one, use `unibusctl backup drill`.\n\n" +
			"A backup starts with a consistent snapshot of users, usernames, rooms, members and encrypted room keys.\n" +
			"Application streams, the messages and files stored in rooms, and the audit log are copied after that\n" +
			"snapshot.\n\n" +
			"Each backup is signed with the key that created it, and encrypted to the age public keys (recipients)\n" +
			"that you choose. For the file format, see docs/design/backup-format.md.",
		Subcommands: []*cli.Command{
			backupDeclareCommand(a), backupNowCommand(a), backupListCommand(a), backupRunCommand(a),
			backupCreateCommand(a), backupStateCommand(a), backupVerifyCommand(a),
			backupExtractCommand(a), backupDrillCommand(a), backupKeyCommand(a),
		},
	}
}

type backupCreateOptions struct {
	out, dir        string
	keepCount       int // number of backups to keep; 0 keeps all
	membershipSeed  string
	busSeed         string
	contents        backup.Contents
	accounts        backup.AccountOptions
	recipientsFile  string
	every           time.Duration // the time within which the next backup is expected
	recordsSchedule bool          // tell the cluster to expect regular backups, so that it alerts if one is missed
}

func backupCreateCommand(a *cmdutil.App) *cli.Command {
	var o backupCreateOptions
	return &cli.Command{
		Name: "create", Usage: "write a backup to a new file",
		Description: "Backs up the cluster to an encrypted file on this host. Existing files are never overwritten. You need an\n" +
			"age public key (a recipient) to encrypt to, which you can generate with `unibusctl backup key`.\n\n" +
			"On an operator's computer, use --direct, which logs in with the operator key (ops.nk). On a node, pass\n" +
			"the membership service's key with --membership-seed instead.\n\n" +
			"   unibusctl --direct backup create --out unibus.backup --recipients-file backup.recipients\n" +
			"   unibusctl backup create --membership-seed FILE --dir DIR --keep 30 --recipients-file FILE",
		Flags: slices.Concat([]cli.Flag{
			&cli.StringFlag{Name: "out", TakesFile: true, Usage: "write the backup to `FILE`, or - for stdout", Destination: &o.out},
			&cli.StringFlag{Name: "dir", TakesFile: true, Usage: "`DIR` in which to write unibus-<time>.backup", Destination: &o.dir},
			&cli.IntFlag{
				Name:        "keep",
				Usage:       "after backing up, delete all but the newest `N` backups in --dir, but never the newest complete one or the newest copy of a stream",
				Destination: &o.keepCount,
			},
			&cli.StringFlag{
				Name: "membership-seed", TakesFile: true,
				Usage: "log in with the membership service's seed `FILE` (membership-ctrl.nk) instead of the operator key", Destination: &o.membershipSeed,
			},
			cmdutil.BusSeedFlag(&o.busSeed),
			&cli.DurationFlag{
				Name: "every", Value: 24 * time.Hour, DefaultText: "24h with --membership-seed and --dir",
				Usage: "expect a complete backup every `TIME`, and alert if one is missed; 0 turns the alert off", Destination: &o.every,
			},
		}, contentFlags(&o.contents, &o.accounts), []cli.Flag{
			&cli.StringSliceFlag{Name: "recipient", Usage: "encrypt the backup to the age public key `age1...` (repeat)"},
			&cli.StringFlag{
				Name: "recipients-file", TakesFile: true, EnvVars: []string{"UNIBUS_BACKUP_RECIPIENTS"},
				Usage: "encrypt the backup to the age public keys in `FILE`, one per line", Destination: &o.recipientsFile,
			},
		}),
		Action: func(c *cli.Context) error {
			switch {
			case (o.out == "") == (o.dir == ""):
				return &clierr.UsageError{
					Problem: "set either --out or --dir (but not both) to choose where the backup is written",
					Next:    "unibusctl backup create --help; to run the scheduled backups instead: unibusctl backup now",
				}
			case c.IsSet("keep") && (o.dir == "" || o.keepCount < 1):
				return clierr.Usagef("--keep must be at least 1, and can only be used with --dir")
			case o.every != 0 && o.every < time.Second:
				return clierr.Usagef("--every must be a duration such as 24h, or 0 to turn off the alert about missed backups")
			}

			// These two flags suggest that a timer on a node runs this command regularly.
			isNodeTimer := o.membershipSeed != "" && o.dir != ""
			o.recordsSchedule = c.IsSet("every") || isNodeTimer

			recipients, err := ReadRecipients(c.StringSlice("recipient"), o.recipientsFile)
			if err != nil {
				return err
			}
			return runBackupCreate(c.Context, a, o, recipients)
		},
	}
}

// ReadRecipients parses the age public keys that are given directly in keys and, unless file is "", in that file. At
// least one key is required.
func ReadRecipients(keys []string, file string) ([]age.Recipient, error) {
	text := strings.Join(keys, "\n") + "\n"
	if file != "" {
		data, err := userfile.ReadText(file)
		if err != nil {
			return nil, fmt.Errorf("cannot read the recipients file (the age public keys to encrypt to): %w", err)
		}
		text += string(data)
	}

	if strings.TrimSpace(text) == "" {
		return nil, &clierr.UsageError{
			Problem: "a backup needs a recipient (an age public key to encrypt to): set --recipient or --recipients-file",
			Next:    "unibusctl backup key --out backup.key",
		}
	}

	recipients, err := age.ParseRecipients(strings.NewReader(text))
	if err != nil {
		return nil, bus.E(bus.Invalid, "the recipients cannot be used as age public "+
			"keys for encryption: %w", err).WithHint("unibusctl backup key --out backup.key")
	}
	return recipients, nil
}

// runBackupCreate implements `backup create`. It writes a backup that is encrypted for recipients, prunes old backups,
// and records the new one in the cluster. If a node fails midway, it starts over on new connections.
func runBackupCreate(ctx context.Context, a *cmdutil.App, o backupCreateOptions, recipients []age.Recipient) (err error) {
	seedPath, dialCluster, err := backupLogin(a, o.membershipSeed)
	if err != nil {
		return err
	}

	// If the backup includes the messages or files of rooms, find the key for the separate NATS account that stores
	// them.
	busSeedPath := ""
	if o.contents.Any() {
		if busSeedPath, err = cmdutil.FindBusSeed(o.busSeed, seedPath, skipRoomDataHint); err != nil {
			return err
		}
	}

	// Choose where to write: to a timestamped file in --dir, to the file that --out names, or to stdout.
	if o.dir != "" {
		o.out = filepath.Join(o.dir, backup.FileName(a.Now()))
	}
	destination := backup.Target{Path: o.out, NameIfIncomplete: o.dir != ""} // an incomplete backup in --dir is named as such
	if o.out == "-" {
		if destination.Stdout, err = a.Stdout(); err != nil {
			return err
		}
	}

	// A retry is safe only while nothing has been output. After that, it would produce a second backup.
	mayHaveOutput := false
	mayRetry := func() bool { return !mayHaveOutput }

	// Connect, and make the backup. The function below runs once per attempt. live reads the users and permissions as
	// they are stored, and rooms reads the messages and files.
	return withStoredDataAndRetries(ctx, a, dialCluster, busSeedPath, mayRetry, func(ctx context.Context, live *admin.Live, rooms *backup.Rooms) error {
		// Tell the backup how to log in to the application accounts, whose streams it also copies.
		o.accounts.Login = accountLogin(ctx, a, live, seedPath)

		// Record the schedule first, so that the cluster also notices a timer whose backups all fail.
		if o.recordsSchedule {
			updateBackupRecord(ctx, a, live, func(r *backups.Record) { r.SetTimer(o.every, a.Now()) })
		}

		summary, err := backup.Create(ctx, destination, live.View, rooms, o.contents, o.accounts, recipients, audit.SeedSigner(seedPath))
		mayHaveOutput = err == nil || destination.Stdout != nil // a failed attempt may leave partial output on stdout
		if err != nil {
			return err
		}
		if o.keepCount > 0 {
			if summary.Removed, err = backup.Prune(o.dir, o.keepCount, summary.File, a.Now()); err != nil {
				return err
			}
		}

		auditBackup(ctx, a, live, summary, o.membershipSeed != "" /* isMembershipKey */)

		// Only a complete backup counts for status and alerts.
		if summary.Omits() == "" {
			host, _ := os.Hostname()
			created := &bus.BackupInfo{CreatedAt: summary.CreatedAt, Host: host, Bytes: summary.Bytes}
			updateBackupRecord(ctx, a, live, func(r *backups.Record) { r.Created = created })
		}
		return cmp.Or(printBackup(a, summary, "wrote"), summary.IncompleteError())
	})
}

// backupLogin returns the key with which to log in and to sign a backup, and a function that connects with it. That is
// the membership service's key if membershipSeed is set, or else the operator's.
func backupLogin(a *cmdutil.App, membershipSeed string) (seedPath string, dial dialFunc, err error) {
	if membershipSeed != "" {
		return membershipSeed, cmdutil.DialMembership(a, membershipSeed), nil
	}
	if err := cmdutil.RequireDirect(a); err != nil {
		return "", nil, err
	}
	return a.Settings.OpsSeed, a.Endpoints().DialOps, nil
}

// printBackup prints a backup's summary and any warnings about its contents. verb says what was done, such as "wrote".
func printBackup(a *cmdutil.App, summary backup.Summary, verb string) error {
	defer warnOfOmissions(a, summary.Accounts)
	if a.JSON {
		return a.Print(summary, nil)
	}

	// List each part with its number of records, except that rooms and accounts are summarized.
	contents := []string{}
	for _, p := range summary.Parts {
		if !backup.IsRoomPart(p.Part) && !backup.IsAccountPart(p.Part) {
			contents = append(contents, fmt.Sprintf("%s %d", p.Part, p.Records))
		}
	}
	if rooms := backup.SummarizeRooms(summary.Contents); rooms != "" {
		contents = append(contents, rooms)
	}
	if streams := backup.SummarizeAccounts(summary.Accounts); streams != "" {
		contents = append(contents, streams)
	}

	a.Printf("%s %s: %d bytes, taken %s, signed by %s", verb, summary.File, summary.Bytes,
		summary.CreatedAt.UTC().Format(time.RFC3339), summary.Signer)
	if len(contents) > 0 {
		a.Printf("holds %s", strings.Join(contents, ", "))
	}
	for _, r := range summary.Removed {
		a.Printf("removed %s", r)
	}

	for _, d := range summary.Differences {
		a.Infof("WARNING: the replicas differ in stream %s: %s. The affected data was backed up from another node instead. To "+
			"compare all replicas, run: unibusctl cluster check --deep", d.Stream, d.Found)
	}
	for _, u := range summary.Unreadable {
		a.Infof("WARNING: the stored record %s cannot be read from the user and permission database. Any access that it granted no "+
			"longer works, and restoring this backup won't bring it back.", u)
	}
	return nil
}

// ReadIdentities reads the age private keys in file.
func ReadIdentities(file string) ([]age.Identity, error) {
	data, err := userfile.ReadSecret(file)
	if err != nil {
		return nil, err
	}
	defer clear(data)

	identities, err := age.ParseIdentities(bytes.NewReader(data))
	if err != nil {
		return nil, bus.E(bus.Invalid, "file %s does not contain an age key (AGE-SECRET-KEY-...)", file)
	}
	return identities, nil
}

func backupVerifyCommand(a *cmdutil.App) *cli.Command {
	var source backupSource
	return &cli.Command{
		Name: "verify", ArgsUsage: "FILE", Usage: "check a backup and its signature",
		Description: "Checks that a backup file is intact and was signed by your cluster. The signature covers the whole file,\n" +
			"so you don't need the decryption key for this.\n\n" +
			"To also decrypt the backup and check its contents, pass the backup key with --age-identity.\n\n" +
			"   unibusctl backup verify unibus.backup",
		Flags:  backupReadFlags(&source),
		Before: cmdutil.ParseArgs(cmdutil.StringArg(&source.path)),
		Action: func(c *cli.Context) error {
			ctx := longwork.WithLog(c.Context, a.Infof)
			f, err := openVerifiedBackup(ctx, a, source)
			if err != nil {
				return err
			}
			defer f.Close()

			summary, err := backup.Verify(ctx, source.path, f, source.keys)
			if err != nil {
				return err
			}

			if source.keys == nil {
				a.Infof("checked only the signature; to decrypt and check the contents too, add --age-identity FILE")
			}
			if err := printBackup(a, summary, "verified"); err != nil {
				return err
			}
			listSavedStreams(a, summary.Accounts)
			return nil
		},
	}
}

func backupKeyCommand(a *cmdutil.App) *cli.Command {
	var out string
	return &cli.Command{
		Name: "key", Usage: "generate a key pair for encrypting backups",
		Description: "Writes an age private key to FILE, and its public key (the recipient) to FILE.pub.\n\n" +
			"The nodes only need the public key to create backups. Keep the private key safe and off the nodes: you\n" +
			"can't restore a backup without it.\n\n" +
			"   unibusctl backup key --out backup.key",
		Flags: []cli.Flag{&cli.StringFlag{
			Name: "out", Required: true, TakesFile: true,
			Usage: "write the private key to `FILE`; with -, print it and don't create FILE.pub", Destination: &out,
		}},
		Action: func(*cli.Context) error { return runBackupKey(a, out) },
	}
}

// runBackupKey implements `backup key`. It generates an age key pair, and writes the private key to path and the public
// key to path.pub.
func runBackupKey(a *cmdutil.App, path string) error {
	key, err := age.GenerateHybridIdentity()
	if err != nil {
		return fmt.Errorf("cannot generate a key: %w", err)
	}

	if path == "-" { // the key goes to stdout, and its recipient to stderr
		if err := a.WriteFile(path, []byte(key.String()+"\n"), 0, false /* force */); err != nil {
			return err
		}
		return a.Print(map[string]string{"recipient": key.Recipient().String()},
			func(t table.Writer) { t.AppendRow(table.Row{"recipient", key.Recipient()}) })
	}

	publicPath := path + ".pub"
	for _, file := range []string{publicPath, path} { // there is no --force: the old key is needed for the old backups
		if localfile.Exists(file) {
			return bus.E(bus.Conflict, "cannot write the backup key: file %s exists already", file).WithHint("choose another file name with --out")
		}
	}

	if err := localfile.Create(path, []byte(key.String()+"\n"), 0o600); err != nil {
		return err
	}
	if err := localfile.Create(publicPath, []byte(key.Recipient().String()+"\n"), 0o644); err != nil {
		return err
	}

	// A new key in the cluster's secrets directory is missing from existing recovery files.
	if isInSecretsDir := localfile.Exists(filepath.Join(filepath.Dir(path), "ops.nk")); isInSecretsDir {
		defer cmdutil.WarnRecoveryOutdated(a)
	}

	return a.Print(map[string]string{"file": path, "recipients_file": publicPath}, func(t table.Writer) {
		t.AppendRows([]table.Row{{"file", path}, {"recipients file", publicPath}})
	})
}
