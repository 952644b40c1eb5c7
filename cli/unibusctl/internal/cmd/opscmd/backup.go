package opscmd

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
	"unibus.internal/bus/admin"
	"unibus.internal/bus/audit"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/backups"
)

func BackupCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "backup", Usage: "make, check and test backups of users, rooms and their contents",
		Description: "Users, handles, rooms, members, sealed room keys and the heads of the audit log, as they were at one\n" +
			"moment, and after them the messages of durable rooms, files, and the streams of application accounts.\n" +
			"The backup is signed by the key that made it, and encrypted to the given recipients: docs/design/backup-format.md.",
		Subcommands: []*cli.Command{
			backupDeclareCommand(a), backupNowCommand(a), backupListCommand(a), backupRunCommand(a),
			backupCreateCommand(a), backupStateCommand(a), backupVerifyCommand(a),
			backupExtractCommand(a), backupDrillCommand(a), backupKeyCommand(a),
		},
	}
}

type backupCreateOptions struct {
	out, dir       string
	keepCount      int // number of backups to keep; 0 keeps all
	membershipSeed string
	busSeed        string
	contents       backup.Contents
	accounts       backup.AccountOptions
	recipientsFile string
	every          time.Duration // within which the next backup is expected
	setsTimer      bool
}

func backupCreateCommand(a *cmdutil.App) *cli.Command {
	var o backupCreateOptions
	return &cli.Command{
		Name: "create", Usage: "write a backup; never overwrites a file",
		Description: "Reads the control-plane state with --direct and the ops seed, or on a node with the seed of membership.\n\n" +
			"   unibusctl --direct backup create --out unibus.backup --recipients-file backup.recipients\n" +
			"   unibusctl backup create --membership-seed FILE --dir DIR --keep 30 --recipients-file FILE",
		Flags: slices.Concat([]cli.Flag{
			&cli.StringFlag{Name: "out", TakesFile: true, Usage: "`FILE` to write; - is stdout", Destination: &o.out},
			&cli.StringFlag{Name: "dir", TakesFile: true, Usage: "`DIR` in which to write unibus-<time>.backup", Destination: &o.dir},
			&cli.IntFlag{Name: "keep", Usage: "with --dir: then keep the newest `N` backups, and the newest complete one", Destination: &o.keepCount},
			&cli.StringFlag{
				Name: "membership-seed", TakesFile: true,
				Usage: "`FILE` with the seed of membership-ctrl, instead of ops", Destination: &o.membershipSeed,
			},
			cmdutil.BusSeedFlag(&o.busSeed),
			&cli.DurationFlag{
				Name: "every", Value: 24 * time.Hour, DefaultText: "24h with --membership-seed and --dir",
				Usage: "alert unless a complete backup follows in each `TIME`; 0 ends that", Destination: &o.every,
			},
		}, contentFlags(&o.contents, &o.accounts), []cli.Flag{
			&cli.StringSliceFlag{Name: "recipient", Usage: "age recipient `age1...` that can read the backup (repeat)"},
			&cli.StringFlag{
				Name: "recipients-file", TakesFile: true, EnvVars: []string{"UNIBUS_BACKUP_RECIPIENTS"},
				Usage: "`FILE` with one recipient a line", Destination: &o.recipientsFile,
			},
		}),
		Action: func(c *cli.Context) error {
			switch {
			case (o.out == "") == (o.dir == ""):
				return &term.UsageError{
					Problem: "set either --out or --dir",
					Next:    "unibusctl backup create --help, or for the nodes' declared backups: unibusctl backup now",
				}
			case c.IsSet("keep") && (o.dir == "" || o.keepCount < 1):
				return term.Usagef("--keep must be at least 1, and needs --dir")
			case o.every != 0 && o.every < time.Second:
				return term.Usagef("--every must be a time such as 24h, or 0")
			}
			isTimerOfNode := o.membershipSeed != "" && o.dir != ""
			o.setsTimer = c.IsSet("every") || isTimerOfNode
			recipients, err := readRecipients(c.StringSlice("recipient"), o.recipientsFile)
			if err != nil {
				return err
			}
			return runBackupCreate(c.Context, a, o, recipients)
		},
	}
}

func readRecipients(keys []string, file string) ([]age.Recipient, error) {
	text := strings.Join(keys, "\n") + "\n"
	if file != "" {
		data, err := bus.ReadText(file)
		if err != nil {
			return nil, fmt.Errorf("cannot read the recipients: %w", err)
		}
		text += string(data)
	}
	if strings.TrimSpace(text) == "" {
		return nil, &term.UsageError{
			Problem: "a backup needs a recipient: set --recipient or --recipients-file",
			Next:    "unibusctl backup key --out backup.key",
		}
	}
	out, err := age.ParseRecipients(strings.NewReader(text))
	if err != nil {
		return nil, bus.E(bus.Invalid, "the recipients cannot be used: %w", err).WithHint("unibusctl backup key --out backup.key")
	}
	return out, nil
}

func runBackupCreate(ctx context.Context, a *cmdutil.App, o backupCreateOptions, recipients []age.Recipient) (err error) {
	seed := o.membershipSeed
	dial := cmdutil.DialMembership(a, o.membershipSeed)
	if seed == "" {
		if err := cmdutil.RequireDirect(a); err != nil {
			return err
		}
		seed = a.Settings.OpsSeed
		dial = a.Endpoints().DialOps
	}
	busSeedPath := ""
	if o.contents.Any() {
		if busSeedPath, err = cmdutil.FindBusSeed(o.busSeed, seed, skipRoomDataHint); err != nil {
			return err
		}
	}
	if o.dir != "" {
		o.out = filepath.Join(o.dir, backup.FileName(a.Now()))
	}
	to := backup.Target{Path: o.out, NameIfIncomplete: o.dir != ""}
	if o.out == "-" {
		if to.Stdout, err = a.Stdout(); err != nil {
			return err
		}
	}
	hasWritten := false
	mayRepeat := func() bool { return !hasWritten }
	return repeatWithRawState(ctx, a, dial, busSeedPath, mayRepeat, func(ctx context.Context, live *admin.Live, rooms *backup.Rooms) error {
		o.accounts.Login = accountLogin(ctx, a, live, seed)
		if o.setsTimer { // first, so that a timer whose backups all fail is noticed too
			noteInBackupRecord(ctx, a, live, func(r *backups.Record) { r.SetTimer(o.every, a.Now()) })
		}
		v, err := backup.Create(ctx, to, live.View, rooms, o.contents, o.accounts, recipients, audit.SeedSigner(seed))
		hasWritten = err == nil || to.Stdout != nil
		if err == nil && o.keepCount > 0 {
			v.Removed, err = backup.Prune(o.dir, o.keepCount, v.File, a.Now())
		}
		if err != nil {
			return err
		}
		omitted := omittedFromBackup(v, o.contents, o.accounts)
		auditBackup(ctx, a, live, v, omitted, o.membershipSeed != "")
		if omitted == "" {
			host, _ := os.Hostname()
			created := &bus.BackupInfo{CreatedAt: v.CreatedAt, Host: host, Bytes: v.Bytes}
			noteInBackupRecord(ctx, a, live, func(r *backups.Record) { r.Created = created })
		}
		return cmp.Or(printBackup(a, v, "wrote"), v.IncompleteError())
	})
}

func printBackup(a *cmdutil.App, summary backup.Summary, verb string) error {
	defer warnOfOmissions(a, summary.Accounts)
	if a.JSON {
		return a.Print(summary, nil)
	}
	words := []string{}
	for _, p := range summary.Parts {
		if !backup.IsRoomPart(p.Part) && !backup.IsAccountPart(p.Part) {
			words = append(words, fmt.Sprintf("%s %d", p.Part, p.Records))
		}
	}
	if verb := backup.SummarizeRooms(summary.Contents); verb != "" {
		words = append(words, verb)
	}
	if streams := backup.SummarizeAccounts(summary.Accounts); streams != "" {
		words = append(words, streams)
	}
	a.Printf("%s %s: %d bytes, taken %s, signed by %s", verb, summary.File, summary.Bytes, summary.CreatedAt.UTC().Format(time.RFC3339), summary.Signer)
	if len(words) > 0 {
		a.Printf("holds %s", strings.Join(words, ", "))
	}
	for _, r := range summary.Removed {
		a.Printf("removed %s", r)
	}
	for _, d := range summary.Differences {
		a.Infof("WARNING: %s: %s. The backup has it from another node: unibusctl cluster check --deep", d.Stream, d.Found)
	}
	for _, u := range summary.Unreadable {
		a.Infof("WARNING: %s cannot be read, so it grants no access, also after a restore", u)
	}
	return nil
}

func readIdentities(file string) ([]age.Identity, error) {
	data, err := bus.ReadSecret(file)
	if err != nil {
		return nil, err
	}
	defer clear(data)
	out, err := age.ParseIdentities(bytes.NewReader(data))
	if err != nil {
		return nil, bus.E(bus.Invalid, "%s does not contain an age key (AGE-SECRET-KEY-...)", file)
	}
	return out, nil
}

func backupVerifyCommand(a *cmdutil.App) *cli.Command {
	var o backupSource
	return &cli.Command{
		Name: "verify", ArgsUsage: "FILE", Usage: "check a backup and its signature",
		Description: "Without --age-identity it checks only the signature, which covers every byte.\n\n" +
			"   unibusctl backup verify unibus.backup",
		Flags:  backupReadFlags(&o),
		Before: cmdutil.ParseArgs(cmdutil.StringArg(&o.path)),
		Action: func(c *cli.Context) error {
			ctx := longwork.WithLog(c.Context, a.Infof)
			f, err := openVerifiedBackup(ctx, a, o)
			if err != nil {
				return err
			}
			defer f.Close()
			v, err := backup.Verify(ctx, o.path, f, o.keys)
			if err != nil {
				return err
			}
			if o.keys == nil {
				a.Infof("checked only the signature; --age-identity FILE checks the contents too")
			}
			if err := printBackup(a, v, "verified"); err != nil {
				return err
			}
			listSavedStreams(a, v.Accounts)
			return nil
		},
	}
}

func backupKeyCommand(a *cmdutil.App) *cli.Command {
	var out string
	return &cli.Command{
		Name: "key", Usage: "make a key that can read backups, and its recipient",
		Description: "FILE is the secret key: keep it off the nodes. FILE.pub is the recipient, which they need.\n\n" +
			"   unibusctl backup key --out backup.key",
		Flags: []cli.Flag{&cli.StringFlag{
			Name: "out", Required: true, TakesFile: true,
			Usage: "`FILE` to write; - is stdout, without FILE.pub", Destination: &out,
		}},
		Action: func(*cli.Context) error { return runBackupKey(a, out) },
	}
}

func runBackupKey(a *cmdutil.App, path string) error {
	key, err := age.GenerateHybridIdentity()
	if err != nil {
		return fmt.Errorf("cannot generate a key: %w", err)
	}
	if path == "-" { // the key goes to stdout, and its recipient to stderr
		if err := a.WriteFile(path, []byte(key.String()+"\n"), 0, false); err != nil {
			return err
		}
		return a.Print(map[string]string{"recipient": key.Recipient().String()},
			func(t table.Writer) { t.AppendRow(table.Row{"recipient", key.Recipient()}) })
	}
	pub := path + ".pub"
	for _, file := range []string{pub, path} { // there is no --force: the old key is needed for the old backups
		if term.Exists(file) {
			return bus.E(bus.Conflict, "%s exists already", file).WithHint("another --out")
		}
	}
	if err := term.WriteFile(path, []byte(key.String()+"\n"), 0o600, false); err != nil {
		return err
	}
	if err := term.WriteFile(pub, []byte(key.Recipient().String()+"\n"), 0o644, false); err != nil {
		return err
	}
	if isAmongSecrets := term.Exists(filepath.Join(filepath.Dir(path), "ops.nk")); isAmongSecrets {
		defer warnRecoveryOutdated(a)
	}
	return a.Print(map[string]string{"file": path, "recipients_file": pub}, func(t table.Writer) {
		t.AppendRows([]table.Row{{"file", path}, {"recipients file", pub}})
	})
}
