package backupcmd

import (
	"cmp"
	"context"
	"fmt"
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
	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/recovery"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/wording"
)

// This file opens the backup that a command refers to: a local file, a name from `backup list`, or the newest backup
// that contains the wanted data.

// backupSource says which backup to read, and how.
type backupSource struct {
	path   string // as given on the command line; empty for the newest
	signer string
	keys   []age.Identity // from --age-identity

	statePath, stateSigner string // optional state backup, whose records replace those of the main backup

	backupSearch
	wanted  backup.Wanted
	ignored []string // the values of --ignore-backup
}

// backupReadFlags returns the flags that give the keys to verify and decrypt a backup.
func backupReadFlags(source *backupSource) []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{
			Name: "signer", EnvVars: []string{"UNIBUS_BACKUP_SIGNER"},
			Usage: "require a backup signed by the public key `U...`; default: your cluster's keys", Destination: &source.signer,
		},
		&cli.StringFlag{
			Name: "age-identity", TakesFile: true,
			Usage:  "decrypt the backup with the key in `FILE`, such as secrets/backup.key",
			Action: cmdutil.ParseInto(&source.keys, ReadIdentities),
		},
	}
}

// fileArg returns the parser for the FILE argument.
func (s *backupSource) fileArg() cmdutil.ValueParser { return cmdutil.StringArg(&s.path) }

// IsCatalogBackupName reports whether word is a backup name as shown by `backup list`, rather than a local file.
func IsCatalogBackupName(word string) bool {
	return recovery.IsBackupName(word) && !localfile.Exists(word)
}

func (s *backupSource) needsSearch() bool {
	return s.path == "" || IsCatalogBackupName(s.path) || IsCatalogBackupName(s.statePath)
}

// findCluster finds the cluster directory, if it is needed to search for backups or --inventory was given. Otherwise
// the command reads only local files, and uses the profile's settings.
func (s *backupSource) findCluster(a *cmdutil.App) error {
	isNamedByFlag := s.files.Inventory != a.Getenv("UNIBUS_INVENTORY") && s.files.Inventory != ""
	if a.Cluster != nil || (!s.needsSearch() && !isNamedByFlag) {
		return nil
	}
	return s.files.Resolve(a, target.AnyCluster)
}

// findRestoreTarget finds the cluster to restore into, and requires --direct. Searching for a backup needs the
// operator's keys anyway, so it implies --direct.
func (s *backupSource) findRestoreTarget(a *cmdutil.App) error {
	if err := s.findCluster(a); err != nil {
		return err
	}

	a.Settings.Direct = a.Settings.Direct || s.needsSearch()
	if err := cmdutil.RequireDirect(a); err != nil {
		return err
	}

	// By default, the cluster's other secrets are in the directory of the ops seed.
	s.files.Secrets = cmp.Or(s.files.Secrets, filepath.Dir(a.Settings.OpsSeed))
	return nil
}

// keyDirs returns the directories in which to look for backup keys and trusted signers. If the cluster's secrets
// directory is known, as it is for a restore, no other is used.
func (s *backupSource) keyDirs(a *cmdutil.App) (dirs []string) {
	if s.files.Secrets != "" {
		return []string{s.files.Secrets}
	}

	if a.Settings.OpsSeed != "" {
		dirs = append(dirs, filepath.Dir(a.Settings.OpsSeed))
	}
	if localfile.Exists(inventory.FileName) { // this is a cluster directory
		dirs = append(dirs, "secrets")
	}
	return dirs
}

// signers returns the public keys that may have signed the backup: --signer if it is set, and otherwise the cluster's
// own keys.
func (s *backupSource) signers(a *cmdutil.App) (signers []string, _ error) {
	if s.signer != "" {
		return []string{s.signer}, nil
	}

	if a.Settings.OpsSeed != "" {
		ops, err := audit.SeedSigner(a.Settings.OpsSeed).PublicKey()
		if err != nil {
			return nil, err
		}
		signers = append(signers, ops)
	}
	for _, dir := range s.keyDirs(a) {
		signers = append(signers, recovery.SignersIn(dir)...)
	}

	if len(signers) == 0 {
		return nil, &clierr.UsageError{
			Problem: "cannot verify the backup, because the public key of the signer is missing: set --signer U...",
			Next:    "run the command in the cluster directory, which contains nodes.env and the cluster's keys",
		}
	}
	return signers, nil
}

// findKeys loads the cluster's backup keys into s.keys, unless --age-identity has set them. It fails if there are none.
func (s *backupSource) findKeys(a *cmdutil.App) error {
	if s.keys != nil {
		return nil
	}

	for _, dir := range s.keyDirs(a) {
		keys, err := readBackupKeys(dir)
		if err != nil {
			return err
		}
		s.keys = append(s.keys, keys...)
	}

	if s.keys == nil {
		return clierr.Usagef("--age-identity FILE is missing: to decrypt the backup, pass the backup key (secrets/backup.key in the cluster directory)")
	}
	return nil
}

// openVerifiedBackup opens the backup file at source.path, and checks that it was signed by a trusted key.
func openVerifiedBackup(ctx context.Context, a *cmdutil.App, source backupSource) (*backup.File, error) {
	file, err := a.InputPath(source.path)
	if err != nil {
		return nil, err
	}
	signers, err := source.signers(a)
	if err != nil {
		return nil, err
	}

	head, err := backup.ReadHead(file)
	switch {
	case err != nil: // let Open report what is wrong with the file
		return backup.Open(ctx, file, signers[0])
	case slices.Contains(signers, head.Signer):
		return backup.Open(ctx, file, head.Signer)
	}
	return nil, bus.E(bus.Invalid, "cannot trust backup file %s: it is "+
		"signed by %s, not by %s", file, wording.Quote(head.Signer), cmp.Or(source.signer, "a key of your cluster")).
		WithHint("use the cluster directory and profile that this backup belongs to. Only if you are sure that the signer " +
			"is an old key of your cluster, add --signer KEY")
}

// openedBackup is a backup that is ready to restore.
type openedBackup struct {
	*backup.Restorable
	catalog *recovery.Catalog
}

func (b openedBackup) Close() {
	if b.Restorable != nil {
		b.Restorable.Close()
	}
	b.catalog.Close()
}

// openBackupToRestore is like openRestorableBackup, for a command that will ask for confirmation before it writes. If
// asking is impossible, it fails immediately, rather than after reading a file of many gigabytes.
func openBackupToRestore(ctx context.Context, a *cmdutil.App, source backupSource, o backup.Options) (openedBackup, error) {
	if err := source.findKeys(a); err != nil {
		return openedBackup{}, err
	}
	if !o.DryRun && !a.CanConfirm() {
		return openedBackup{}, a.Confirm("restore " + cmp.Or(source.path, "from the newest backup") + "?") // returns the error that asks for --yes
	}
	return openRestorableBackup(ctx, a, source)
}

// openRestorableBackup opens a backup, verifies its signature, and decrypts and checks its records. It searches for the
// backup unless source names a local file, and merges in the state backup if there is one.
func openRestorableBackup(ctx context.Context, a *cmdutil.App, source backupSource) (opened openedBackup, err error) {
	if err := source.findCluster(a); err != nil {
		return opened, err
	}
	if err := source.findKeys(a); err != nil {
		return opened, err
	}

	opened.catalog = &recovery.Catalog{Console: &a.Console, Named: source.location.Path}
	if source.needsSearch() {
		listErrs, err := source.search(ctx, a, opened.catalog)
		if err != nil {
			return opened, err
		}
		for _, err := range listErrs {
			a.WarnAlways("couldn't search every location, so a newer backup may be missed: %v", err)
		}
	}

	opened.Restorable, err = source.open(ctx, a, opened.catalog)
	if err != nil {
		opened.Close()
		return opened, err
	}
	if source.wanted == (backup.Wanted{}) {
		if missing := opened.Lacks(source.wanted); missing != "" { // a search would have passed it over, so the user has named it
			a.WarnAlways("this is not a complete backup: %s", missing)
		}
	}

	if source.statePath != "" {
		if err := opened.overlayState(ctx, a, source); err != nil {
			opened.Close()
			return opened, err
		}
	}
	return opened, nil
}

// open opens and verifies the backup that s specifies: a local file, or else one from catalog.
func (s *backupSource) open(ctx context.Context, a *cmdutil.App, catalog *recovery.Catalog) (*backup.Restorable, error) {
	if s.path == "" || IsCatalogBackupName(s.path) {
		return s.openFromCatalog(ctx, a, catalog)
	}

	ctx = longwork.WithLog(ctx, a.Infof)
	f, err := openVerifiedBackup(ctx, a, *s)
	if err != nil {
		return nil, err
	}
	restorable, err := backup.Read(ctx, s.path, f, s.keys)
	if err != nil {
		f.Close()
	}
	return restorable, err
}

// openFromCatalog opens the backup named by s.path, or by default the newest suitable one in catalog, and tells the
// user which backup it is using.
//
// The result can combine two files. A full backup (choice.Full) supplies the messages. The users and permissions
// (choice.Access) come from the same file, or from a newer state backup, which is a file that holds no messages.
func (s *backupSource) openFromCatalog(ctx context.Context, a *cmdutil.App, catalog *recovery.Catalog) (*backup.Restorable, error) {
	// Accept only backups that are signed by a trusted key, and skip those named with --ignore-backup.
	signers, err := s.signers(a)
	if err != nil {
		return nil, err
	}
	catalog.Trust = recovery.Trust{Signers: signers, Keys: s.keys, Origin: "your cluster"}
	for _, name := range s.ignored {
		catalog.Ignore(name)
	}

	var choice recovery.Choice
	switch {
	case s.path != "":
		choice, err = catalog.Open(ctx, s.path)
	// A drill (test restore) rehearses the recovery of a lost cluster, so it makes the same choice as `recovery
	// restore`: the newest complete backup, plus the newest users and permissions. With statePath, the user has chosen
	// the source of the users instead.
	case s.isDrill && s.statePath == "":
		choice, err = catalog.ChooseForCluster(ctx, "" /* newest */)
	default: // the newest full backup that has the wanted data
		choice, err = catalog.Choose(ctx, s.wanted)
	}
	if err != nil {
		return nil, err
	}

	// A drill fails if the automatic choice had to fall back on an older or incomplete backup.
	if s.isDrill && s.path == "" {
		if err := choice.CheckForDrill(); err != nil {
			choice.Close()
			return nil, err
		}
	}

	a.PrintHeading()
	a.Infof("Using the backup taken at %s: %s.", describeTime(choice.CreatedAt, a.Now()), choice.Full)
	if choice.Full.Kind != recovery.State { // a state backup has no messages to count
		a.Infof("The backup contains %s.", choice.Count(s.wanted))
	}
	if choice.Access != choice.Full { // two files are combined
		a.Infof("Users and permissions come from the backup taken at %s: %s.", wording.FormatTime(&choice.Access.CreatedAt), choice.Access)
	}
	if s.path == "" {
		a.Infof("To use an earlier backup, pass its name as an argument. To list them: %s", catalog.ListCommand())
	}
	return choice.Restorable, nil
}

func describeTime(at, now time.Time) string {
	return fmt.Sprintf("%s (%s ago)", wording.FormatTime(&at), wording.FormatDuration(max(time.Second, now.Sub(at))))
}

// overlayState opens and verifies the state backup that source names, and replaces b's user, room and permission
// records with its records.
func (b openedBackup) overlayState(ctx context.Context, a *cmdutil.App, source backupSource) error {
	source.path = source.statePath
	source.signer = cmp.Or(source.stateSigner, source.signer)
	state, err := source.open(ctx, a, b.catalog)
	if err != nil {
		return err
	}
	defer state.Close()
	return b.Overlay(state)
}
