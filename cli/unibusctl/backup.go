package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"filippo.io/age"
	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/nats-io/nats.go"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/audit"
	"unibus.internal/bus/rescue"
	"unibus.internal/cli/unibusctl/backup"
	"unibus.internal/cli/unibusctl/lint"
	"unibus.internal/cli/unibusctl/term"
)

const (
	// liveWithin limits the first proof of a backup or a restore. It outlasts an
	// election, because nobody waits at a prompt for these commands.
	liveWithin = 15 * time.Second
	// backupWithin and restoreWithin limit the whole command. They include the
	// contents of rooms, which may be many gigabytes.
	backupWithin  = 2 * time.Hour
	restoreWithin = 4 * time.Hour
)

func backupCommand(a *app) *cli.Command {
	return &cli.Command{
		Name: "backup", Usage: "make, check and test backups of users, rooms and their contents",
		Description: "Users, handles, rooms, members, sealed room keys and the heads of the audit log, as they were at one\n" +
			"moment, and after them the messages of durable rooms, and files. The backup is signed by the key\n" +
			"that made it, and encrypted to the given recipients: docs/reference/backup.md.",
		Subcommands: []*cli.Command{backupCreateCommand(a), backupStateCommand(a), backupVerifyCommand(a), backupExtractCommand(a), backupDrillCommand(a), backupKeyCommand(a)},
	}
}

type backupCreateOptions struct {
	out, dir       string
	keep           int // 0: all
	membershipSeed string
	busSeed        string
	want           backup.Contents
	recipientsFile string
}

func backupCreateCommand(a *app) *cli.Command {
	var o backupCreateOptions
	return &cli.Command{
		Name: "create", Usage: "write a backup; never overwrites a file",
		Description: "Reads the control-plane state with --direct and the ops seed, or on a node with the seed of membership.\n\n" +
			"   unibusctl --direct backup create --out unibus.backup --recipients-file backup.recipients\n" +
			"   unibusctl backup create --membership-seed FILE --dir DIR --keep 30 --recipients-file FILE",
		Flags: slices.Concat([]cli.Flag{
			&cli.StringFlag{Name: "out", TakesFile: true, Usage: "`FILE` to write; - is stdout", Destination: &o.out},
			&cli.StringFlag{Name: "dir", TakesFile: true, Usage: "`DIR` in which to write unibus-<time>.backup", Destination: &o.dir},
			&cli.IntFlag{Name: "keep", Usage: "with --dir: then keep only the newest `N` backups", Destination: &o.keep},
			&cli.StringFlag{Name: "membership-seed", TakesFile: true, Usage: "`FILE` with the seed of membership-ctrl, instead of ops", Destination: &o.membershipSeed},
			busSeedFlag(&o.busSeed),
		}, contentFlags(&o.want), []cli.Flag{
			&cli.StringSliceFlag{Name: "recipient", Usage: "age recipient `age1...` that can read the backup (repeat)"},
			&cli.StringFlag{Name: "recipients-file", TakesFile: true, EnvVars: []string{"UNIBUS_BACKUP_RECIPIENTS"}, Usage: "`FILE` with one recipient a line", Destination: &o.recipientsFile},
		}),
		Action: func(c *cli.Context) error {
			switch {
			case (o.out == "") == (o.dir == ""):
				return term.Usagef("set either --out or --dir")
			case c.IsSet("keep") && (o.dir == "" || o.keep < 1):
				return term.Usagef("--keep is a number from 1, and needs --dir")
			}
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
			return nil, fmt.Errorf("read the recipients: %w", err)
		}
		text += string(data)
	}
	if strings.TrimSpace(text) == "" {
		return nil, &term.UsageError{Problem: "a backup needs a recipient: set --recipient or --recipients-file", Next: "unibusctl backup key --out backup.key"}
	}
	out, err := age.ParseRecipients(strings.NewReader(text))
	if err != nil {
		return nil, bus.E(bus.Invalid, "the recipients cannot be used: %w", err).WithHint("unibusctl backup key --out backup.key")
	}
	return out, nil
}

func runBackupCreate(ctx context.Context, a *app, o backupCreateOptions, recipients []age.Recipient) (err error) {
	seed, dial := o.membershipSeed, dialMembership(a, o.membershipSeed)
	if seed == "" {
		if err := needDirect(a); err != nil {
			return err
		}
		seed, dial = a.set.opsSeed, a.reach().DialOps
	}
	seedOfBus := ""
	if o.want.Any() {
		if seedOfBus, err = findBusSeed(o.busSeed, seed, withoutRooms); err != nil {
			return err
		}
	}
	if o.dir != "" {
		o.out = filepath.Join(o.dir, backup.FileName(a.Now()))
	}
	to := backup.Target{Path: o.out}
	if o.out == "-" {
		if to.Stdout, err = a.Stdout(); err != nil {
			return err
		}
	}
	return withRecords(ctx, a, backupWithin, dial, seedOfBus, func(ctx context.Context, live *admin.Live, rooms *backup.Rooms) error {
		v, err := backup.Create(ctx, to, live.View, rooms, o.want, recipients, audit.SeedSigner(seed))
		if err == nil && o.keep > 0 {
			v.Removed, err = backup.Prune(o.dir, o.keep, o.out, a.Now())
		}
		if err != nil {
			return err
		}
		if live.View.Level() >= 7 { // the page says when the last one was made
			host, _ := os.Hostname()
			live.Config.Audit.Note(bus.AuditEntry{
				At: a.Now().UTC(), Kind: bus.AuditOutcome, Action: admin.BackupCreate, Actor: "direct", Result: "ok", Detail: fmt.Sprintf("%d MB on %s", (v.Bytes+999_999)/1_000_000, host),
			})
		}
		return printBackup(a, v, "wrote")
	})
}

// withRecords connects to the records of a cluster as they are stored, and with a seed of
// account BUS to the contents of rooms.
func withRecords(ctx context.Context, a *app, limit time.Duration, dial func(context.Context) (*nats.Conn, error), seedOfBus string, do func(ctx context.Context, live *admin.Live, rooms *backup.Rooms) error) error {
	ctx, cancel := a.Within(ctx, limit)
	defer cancel()
	d, err := a.openLive(ctx, liveLink{dial: dial, raw: true, patience: liveWithin})
	if err != nil {
		return err
	}
	defer d.Close()
	var rooms *backup.Rooms
	if seedOfBus != "" {
		nc, err := dialMembership(a, seedOfBus)(ctx)
		if err != nil {
			return err
		}
		rooms = backup.OpenRooms(nc, d.View)
	}
	defer rooms.Close()
	return do(ctx, d.Live, rooms)
}

func printBackup(a *app, v backup.Summary, said string) error {
	if a.JSON {
		return a.Print(v, nil)
	}
	words := []string{}
	for _, p := range v.Parts {
		if !backup.IsRoomPart(p.Part) {
			words = append(words, fmt.Sprintf("%s %d", p.Part, p.Records))
		}
	}
	if said := backup.SummarizeRooms(v.Contents); said != "" {
		words = append(words, said)
	}
	a.Line("%s %s: %d bytes, taken %s, signed by %s", said, v.File, v.Bytes, v.CreatedAt.UTC().Format(time.RFC3339), v.Signer)
	if len(words) > 0 {
		a.Line("holds %s", strings.Join(words, ", "))
	}
	for _, r := range v.Removed {
		a.Line("removed %s", r)
	}
	for _, d := range v.Differences {
		a.Say("WARNING: %s: %s. The backup has it from another node: unibusctl cluster check --deep", d.Stream, d.Found)
	}
	for _, u := range v.Unreadable {
		a.Say("WARNING: %s cannot be read: it denies its key, and will again after a restore", u)
	}
	return nil
}

// backupSource says which backup to read, and how.
type backupSource struct {
	path   string // as it was typed
	signer string
	keys   []age.Identity // nil: only the signature is checked

	statePath, stateSigner string // of a state backup whose records replace those of the backup
}

func backupReadFlags(o *backupSource) []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{Name: "signer", EnvVars: []string{"UNIBUS_BACKUP_SIGNER"}, Usage: "public key `U...` that must have signed it; default: that of --ops-seed", Destination: &o.signer},
		&cli.StringFlag{Name: "age-identity", TakesFile: true, Usage: "`FILE` with the key that can read it (unibusctl backup key)", Action: orNone(into(&o.keys, readIdentities))},
	}
}

func readIdentities(file string) ([]age.Identity, error) {
	data, err := bus.ReadSecret(file)
	if err != nil {
		return nil, err
	}
	defer clear(data)
	out, err := age.ParseIdentities(bytes.NewReader(data))
	if err != nil {
		return nil, bus.E(bus.Invalid, "%s does not hold a key of age (AGE-SECRET-KEY-...)", file)
	}
	return out, nil
}

// openSigned opens a backup, and checks its signature.
func openSigned(a *app, o backupSource) (*backup.File, error) {
	file, err := a.Input(o.path)
	if err != nil {
		return nil, err
	}
	if o.signer == "" {
		if a.set.opsSeed == "" {
			return nil, &term.UsageError{Problem: "the signer is not known: set --signer U...", Next: a.Command + " --help"}
		}
		if o.signer, err = audit.SeedSigner(a.set.opsSeed).PublicKey(); err != nil {
			return nil, err
		}
	}
	return backup.Open(file, o.signer)
}

// openReadable opens a backup to restore it.
func openReadable(a *app, o backupSource) (*backup.Restorable, error) {
	if o.keys == nil { // the signature covers many gigabytes
		return nil, term.Usagef("--age-identity FILE is missing: the key that can read the backup")
	}
	f, err := openSigned(a, o)
	if err != nil {
		return nil, err
	}
	r, err := backup.Read(o.path, f, o.keys)
	if err == nil && o.statePath != "" {
		err = overlayState(a, r, o)
	}
	if err != nil {
		f.Close()
		return nil, err
	}
	return r, nil
}

func backupVerifyCommand(a *app) *cli.Command {
	var o backupSource
	return &cli.Command{
		Name: "verify", ArgsUsage: "FILE", Usage: "check a backup and its signature",
		Description: "Without --age-identity it checks only the signature, which covers every byte.\n\n" +
			"   unibusctl backup verify unibus.backup --signer U...",
		Flags:  backupReadFlags(&o),
		Before: parseArgs(text(&o.path)),
		Action: func(*cli.Context) error {
			f, err := openSigned(a, o)
			if err != nil {
				return err
			}
			defer f.Close()
			v, err := backup.Verify(o.path, f, o.keys)
			if err != nil {
				return err
			}
			if o.keys == nil {
				a.Say("checked only the signature; --age-identity FILE checks the contents too")
			}
			return printBackup(a, v, "verified")
		},
	}
}

func backupKeyCommand(a *app) *cli.Command {
	var out string
	return &cli.Command{
		Name: "key", Usage: "make a key that can read backups, and its recipient",
		Description: "FILE is the secret key: keep it off the nodes. FILE.pub is the recipient, which they need.\n\n" +
			"   unibusctl backup key --out backup.key",
		Flags:  []cli.Flag{&cli.StringFlag{Name: "out", Required: true, TakesFile: true, Usage: "`FILE` to write; - is stdout, without FILE.pub", Destination: &out}},
		Action: func(*cli.Context) error { return runBackupKey(a, out) },
	}
}

func runBackupKey(a *app, path string) error {
	key, err := age.GenerateHybridIdentity()
	if err != nil {
		return fmt.Errorf("make a key: %w", err)
	}
	if path == "-" { // the key goes to stdout, and its recipient to stderr
		if err := a.WriteFile(path, []byte(key.String()+"\n"), 0, false); err != nil {
			return err
		}
		return a.Print(map[string]string{"recipient": key.Recipient().String()}, func(t table.Writer) { t.AppendRow(table.Row{"recipient", key.Recipient()}) })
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
	return a.Print(map[string]string{"file": path, "recipients_file": pub}, func(t table.Writer) {
		t.AppendRows([]table.Row{{"file", path}, {"recipients file", pub}})
	})
}

func restoreCommand(a *app) *cli.Command {
	var from backupSource
	var o backup.Options
	var room bus.RoomID
	var busSeed string
	return &cli.Command{
		Name: "restore", ArgsUsage: "FILE", Usage: "restore a backup into an empty cluster",
		Description: "Overwrites nothing. A user who is revoked, here or in the backup, stays revoked, and a handle stays\n" +
			"with its present owner. Changes after the backup are lost: name the users who were revoked since\n" +
			"with --revoked. After an interruption, repeat the command to continue.\n\n" +
			"With --state-backup, users, rooms, members and room keys come from that newer file of backup state.\n" +
			"With --room it brings back only what one room held, also if that was purged, into a cluster that runs.\n\n" +
			"   unibusctl --direct restore unibus.backup --signer U... --age-identity backup.key --dry-run\n" +
			"   unibusctl --direct restore unibus.backup --signer U... --age-identity backup.key --room ops",
		Flags: slices.Concat(backupReadFlags(&from), stateBackupFlags(&from), contentFlags(&o.Contents), []cli.Flag{
			busSeedFlag(&busSeed),
			&cli.BoolFlag{Name: "merge", Usage: "the cluster need not be empty: write only what is missing", Destination: &o.Merge},
			&cli.StringSliceFlag{Name: "revoked", Usage: "`USER` (handle or key) who was revoked after the backup was made (repeat)", Action: intoList(&o.Revoked, asTyped)},
			&cli.StringFlag{Name: "room", Usage: "only the messages and files of `ROOM`", Action: into(&room, bus.ParseRoomID)},
			&cli.BoolFlag{Name: "dry-run", Usage: "show what it would do", Destination: &o.DryRun},
		}),
		Before: parseArgs(text(&from.path)),
		Action: func(c *cli.Context) error {
			switch {
			case c.IsSet("room") && (o.Merge || len(o.Revoked) > 0):
				return term.Usagef("--room restores no users: leave out --merge and --revoked")
			case c.IsSet("room") && from.statePath != "":
				return term.Usagef("--room restores no users: leave out --state-backup")
			case c.IsSet("room"):
				return runRestoreRoom(c.Context, a, from, room, o, busSeed)
			}
			return runRestore(c.Context, a, from, o, busSeed)
		},
	}
}

func runRestore(ctx context.Context, a *app, from backupSource, o backup.Options, seed string) error {
	if err := needDirect(a); err != nil {
		return err
	}
	r, err := openReadable(a, from)
	if err != nil {
		return err
	}
	defer r.Close()
	if err := r.CheckUsersExist(o.Revoked); err != nil {
		return err
	}
	if !r.HasRoomData() {
		seed = ""
	} else if seed, err = findBusSeed(seed, a.set.opsSeed, withoutRooms); err != nil {
		if o.Contents.Any() {
			return err
		}
		a.Say("WARNING: archived rooms get no stream without the key %s, and later backups need one: --bus-seed FILE", membershipBus)
	}
	if !o.DryRun {
		if err := a.Confirm(fmt.Sprintf("restore the state of %s? Users who were revoked since are active again unless --revoked names them", r.StateAt().UTC().Format(time.RFC3339))); err != nil {
			return err
		}
	}
	return withRecords(ctx, a, restoreWithin, a.reach().DialOps, seed, func(ctx context.Context, live *admin.Live, rooms *backup.Rooms) error {
		if err := backup.WaitReplicas(ctx, live.Conn); err != nil {
			return err
		}
		v, err := r.Restore(ctx, live, rooms, o, a.Say)
		if err != nil {
			return err
		}
		return printRestore(a, v)
	})
}

func runRestoreRoom(ctx context.Context, a *app, from backupSource, room bus.RoomID, o backup.Options, seed string) error {
	if err := needDirect(a); err != nil {
		return err
	}
	seed, err := findBusSeed(seed, a.set.opsSeed, "unibusctl backup extract")
	if err != nil {
		return err
	}
	r, err := openReadable(a, from)
	if err != nil {
		return err
	}
	defer r.Close()
	if !o.DryRun {
		if err := a.Confirm(fmt.Sprintf("bring back what room %s held at %s? Its last members can read it again", room, r.CreatedAt.UTC().Format(time.RFC3339))); err != nil {
			return err
		}
	}
	return withRecords(ctx, a, restoreWithin, a.reach().DialOps, seed, func(ctx context.Context, live *admin.Live, rooms *backup.Rooms) error {
		v, err := r.RestoreRoom(ctx, live, rooms, room, o, a.Say)
		if err != nil {
			return err
		}
		if a.JSON {
			return a.Print(v, nil)
		}
		printContents(a, v)
		if v.DryRun {
			return a.Line("dry run: nothing was written")
		}
		return nil
	})
}

func backupExtractCommand(a *app) *cli.Command {
	var from backupSource
	var room bus.RoomID
	var out string
	return &cli.Command{
		Name: "extract", ArgsUsage: "FILE", Usage: "extract one room's messages and files to a directory",
		Description: "DIR gets messages.jsonl, with the lines of room history --json, and files/. It also has what somebody\n" +
			"has deleted since. The cluster is not needed. Only members can read an encrypted room.\n\n" +
			"   unibusctl backup extract unibus.backup --signer U... --age-identity backup.key --room ops --out ops",
		Flags: append(backupReadFlags(&from),
			&cli.StringFlag{Name: "room", Required: true, Usage: "`ROOM` to extract", Action: into(&room, bus.ParseRoomID)},
			&cli.StringFlag{Name: "out", Required: true, TakesFile: true, Usage: "new `DIR`", Destination: &out}),
		Before: parseArgs(text(&from.path)),
		Action: func(*cli.Context) error {
			if out == "-" {
				return term.Usagef("--out needs the name of a new directory: several files cannot go to stdout")
			}
			r, err := openReadable(a, from)
			if err != nil {
				return err
			}
			defer r.Close()
			x, err := r.Extract(room, out)
			if err != nil {
				return err
			}
			return a.Print(x, func(t table.Writer) {
				t.AppendRows([]table.Row{{"directory", x.Dir}, {"messages", x.Messages}, {"files", x.Files}})
			})
		},
	}
}

func backupDrillCommand(a *app) *cli.Command {
	var from backupSource
	var want backup.Contents
	var server string
	return &cli.Command{
		Name: "drill", ArgsUsage: "FILE", Usage: "test a backup by restoring it into a temporary cluster",
		Description: "Starts three nats-servers on this machine's loopback, restores, reads everything back, and\n" +
			"removes them. The live cluster is not touched, and not needed.\n\n" +
			"   unibusctl backup drill unibus.backup --signer U... --age-identity backup.key",
		Flags: slices.Concat(backupReadFlags(&from), stateBackupFlags(&from), contentFlags(&want), []cli.Flag{&cli.StringFlag{
			Name: "nats-server", TakesFile: true, Usage: "the server's `PROGRAM`; default: beside this one, /usr/lib/unibus, the PATH", Destination: &server,
		}}),
		Before: parseArgs(text(&from.path)),
		Action: func(c *cli.Context) error {
			r, err := openReadable(a, from)
			if err != nil {
				return err
			}
			defer r.Close()
			program, err := lint.FindServer(server)
			if err != nil {
				return bus.E(bus.NotFound, "there is no nats-server: %w", err).WithHint("--nats-server PROGRAM")
			}
			ctx, cancel := a.Within(c.Context, restoreWithin)
			defer cancel()
			v, err := r.Drill(ctx, program, want, a.Say)
			if err != nil {
				return err
			}
			a.Say("the restore worked; the three temporary servers are removed")
			return printRestore(a, v)
		},
	}
}

// contentFlags returns the flags that leave out contents of rooms, for backup create,
// restore and drill.
func contentFlags(want *backup.Contents) []cli.Flag {
	unless := func(to *bool) func(*cli.Context, bool) error {
		return func(_ *cli.Context, without bool) error { *to = !without; return nil }
	}
	return []cli.Flag{
		&cli.BoolFlag{Name: "without-messages", Usage: "leave out the messages of durable rooms", Action: unless(&want.Messages)},
		&cli.BoolFlag{Name: "without-files", Usage: "leave out the files of rooms", Action: unless(&want.Files)},
	}
}

func busSeedFlag(to *string) cli.Flag {
	return &cli.StringFlag{Name: "bus-seed", TakesFile: true, EnvVars: []string{"UNIBUS_BUS_SEED"}, Usage: "`FILE` with the seed of membership-bus; default: beside the other seed", Destination: to}
}

// withoutRooms is the hint for an operator who does not have the key of account BUS.
const withoutRooms = "to leave them out: --without-messages --without-files"

// findBusSeed returns the file with the key of membership for account BUS, where messages
// and files of rooms are stored. It is that of --bus-seed, or else the file in the
// directory of beside. If there is none, otherwise is the hint of the error.
func findBusSeed(given, beside, otherwise string) (string, error) {
	if given != "" {
		return given, nil
	}
	file := filepath.Join(filepath.Dir(beside), membershipBus)
	switch _, err := os.Stat(file); {
	case errors.Is(err, fs.ErrNotExist):
		return "", &term.UsageError{
			Problem: "messages and files of rooms need the key " + membershipBus + ", which is not beside " + beside + ": --bus-seed FILE",
			Next:    otherwise,
		}
	case err != nil:
		return "", err
	}
	return file, nil
}

// dialMembership returns a function that connects with the key of a membership
// service. systemd protects its seed, so the mode of the file is not checked.
func dialMembership(a *app, seed string) func(context.Context) (*nats.Conn, error) {
	return func(ctx context.Context) (*nats.Conn, error) { return a.reach().Dial(ctx, seed, "_INBOX_membership") }
}

func printRestore(a *app, v backup.Report) error {
	defer warnOfWiderAccess(a, v.Wider) // last, so that it does not scroll away
	if a.JSON {
		return a.Print(v, nil)
	}
	err := term.Rows(&a.Console, nil, v.Parts, table.Row{"part", "in the backup", "there already", "written", "skipped", "unreadable"}, func(p rescue.PartReport) table.Row {
		return table.Row{p.Part, p.Snapshot, p.Same, p.Written, p.Skipped, p.Unreadable}
	})
	printContents(a, v)
	for _, s := range v.Skipped {
		a.Line("skipped %s %s: %s", s.Part, s.Key, s.Why)
	}
	for _, u := range v.Revoked {
		a.Line("revoked %s: the backup says so", u.NKey())
	}
	for _, r := range v.Archived {
		a.Line("archived room %s: the backup says so", r)
	}
	for _, h := range v.Hooks {
		if h.KnownTo != "" {
			a.Line("revoked hook %s of room %s, because %s knows its secret: %s makes another", h.Name, h.Room, h.KnownTo, bus.Command("unibusctl hook create %s --name %s", h.Room, h.Name))
		} else {
			a.Line("hook %s of room %s works again; if it was revoked since the backup: %s", h.Name, h.Room, bus.Command("unibusctl hook revoke %s %s", h.Room, h.Name))
		}
	}
	for _, p := range v.Unknown {
		a.Line("not restored: part %s, %d records, of another version of unibus", p.Part, p.Records)
	}
	switch {
	case v.DryRun:
		a.Line("dry run: nothing was written")
	default:
		a.Line("restored the backup of %s: %d records written, %d read back as they must be, in %d ms",
			v.CreatedAt.UTC().Format(time.RFC3339), v.Written(), v.Verified, v.ElapsedMS)
		until := v.CreatedAt
		if s := v.StateBackup; s != nil {
			a.Line("users, rooms, members and room keys are those of %s, taken %s", s.File, s.CreatedAt.UTC().Format(time.RFC3339))
			a.Say("messages and files after %s are lost", until.UTC().Format(time.RFC3339))
			until = s.CreatedAt
		}
		a.Say("changes after %s are lost; check the users: unibusctl user list", until.UTC().Format(time.RFC3339))
	}
	return err
}

// warnOfWiderAccess lists what --merge has left although the backup ends it. A job that keeps a
// standby current must see this even with --quiet.
func warnOfWiderAccess(a *app, wider []rescue.WiderAccess) {
	if len(wider) == 0 {
		return
	}
	a.WarnAlways("--merge changes no existing record, so this cluster grants more than the backup in %d places. "+
		"If the backup is the newer one, run these commands, or restore it into an empty cluster:", len(wider))
	for _, w := range wider {
		a.WarnAlways("%s: %s", w.What, w.Next)
	}
}

func printContents(a *app, v backup.Report) {
	for _, r := range v.Contents {
		word := map[string]string{backup.ActionWrite: "written, read back", backup.ActionSame: "there already", backup.ActionSkip: "skipped: " + r.Reason}[r.Action]
		if v.DryRun && r.Action == backup.ActionWrite {
			word = "would be written"
		}
		a.Line("room %s: %d %s %s", r.Room, r.Count, r.Kind, word)
	}
}
