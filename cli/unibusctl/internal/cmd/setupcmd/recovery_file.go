package setupcmd

import (
	"cmp"
	"path/filepath"
	"slices"
	"strings"
	"unicode/utf8"

	"filippo.io/age"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/backupcmd"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/recovery"
)

// This file has the flags and prompts with which commands write and read a recovery file.

const recoveryFileName = "recovery.age"

// minPassphraseLength is in characters. Someone who steals the file can make unlimited guesses.
const minPassphraseLength = 12

// recoveryTarget says where a recovery file goes, and who can open it.
type recoveryTarget struct {
	file           string
	publicKeys     []string
	recipientsFile string
	passphraseFile string

	flagPrefix string
	recipients []age.Recipient // set by prepare
}

// flags returns the flags for writing a recovery file. A command that does more than write the file passes a prefix for
// their names.
func (t *recoveryTarget) flags(prefix string) []cli.Flag {
	t.flagPrefix = prefix
	return []cli.Flag{
		&cli.StringFlag{
			Name: t.fileFlag(), TakesFile: true,
			Usage: "recovery `FILE` to write; default: recovery.age, next to nodes.env", Destination: &t.file,
		},
		&cli.StringSliceFlag{
			Name: prefix + "recipient", Usage: "encrypt the recovery file to the age public key `age1...` (repeat)",
			Action: cmdutil.ParseIntoList(&t.publicKeys, cmdutil.ParseString),
		},
		&cli.StringFlag{
			Name: prefix + "recipients-file", TakesFile: true,
			Usage: "encrypt the recovery file to the age public keys in `FILE`, one per line", Destination: &t.recipientsFile,
		},
		passphraseFileFlag(prefix, &t.passphraseFile),
	}
}

func (t *recoveryTarget) fileFlag() string {
	if t.flagPrefix == "" {
		return "out"
	}
	return t.flagPrefix + "file"
}

func passphraseFileFlag(prefix string, to *string) cli.Flag {
	return &cli.StringFlag{
		Name: prefix + "passphrase-file", TakesFile: true,
		Usage: "read the recovery file's passphrase from `FILE` instead of prompting", Destination: to,
	}
}

func (t *recoveryTarget) path(files cmdutil.ClusterFiles) string {
	return cmp.Or(t.file, filepath.Join(files.Dir(), recoveryFileName))
}

func (t *recoveryTarget) hasPublicKeys() bool { return len(t.publicKeys) > 0 || t.recipientsFile != "" }

// prepare sets t.recipients from the public key flags, or from a passphrase that it reads or prompts for. Call it
// before the command changes anything. Further calls do nothing.
func (t *recoveryTarget) prepare(a *cmdutil.App) (err error) {
	switch {
	case t.recipients != nil: // already prepared; a pipe couldn't be read again
		return nil
	case a.IsStdin(t.file):
		return clierr.Usagef("--%s needs the name of a file", t.fileFlag())
	case t.hasPublicKeys() && t.passphraseFile != "":
		return clierr.Usagef("encrypt the recovery file with either a passphrase or recipients (age public keys), not both")
	case t.hasPublicKeys():
		if t.recipients, err = backupcmd.ReadRecipients(t.publicKeys, t.recipientsFile); err != nil {
			return bus.E(bus.Invalid, "cannot encrypt the recovery file: %w", err).
				WithHint("generate a key with age-keygen, and use the public key that it prints as the recipient")
		}
		return nil
	}

	passphrase, err := t.readPassphrase(a)
	if err != nil {
		return err
	}

	if utf8.RuneCountInString(passphrase) < minPassphraseLength {
		return bus.E(bus.Invalid, "the passphrase has fewer than %d characters", minPassphraseLength).
			WithHint("use a longer passphrase, such as six random words")
	}
	recipient, err := age.NewScryptRecipient(passphrase)
	t.recipients = []age.Recipient{recipient}
	return err
}

// readPassphrase returns the passphrase in the passphrase file, or else asks for a new one.
func (t *recoveryTarget) readPassphrase(a *cmdutil.App) (string, error) {
	switch {
	case t.passphraseFile != "":
		return readPassphraseFile(t.passphraseFile)
	case a.CanAsk():
		return askNewPassphrase(a)
	}
	return "", clierr.Usagef("cannot ask for a passphrase for the recovery file: set --%[1]spassphrase-file or --%[1]srecipient", t.flagPrefix)
}

// askNewPassphrase prompts for a new passphrase until it is long enough and has been typed the same way twice.
func askNewPassphrase(a *cmdutil.App) (string, error) {
	for {
		passphrase, err := a.ReadPassphrase("Choose a passphrase for the recovery file")
		if err != nil {
			return "", err
		}
		if utf8.RuneCountInString(passphrase) < minPassphraseLength {
			a.Infof("The passphrase needs at least %d characters. Try six random words.", minPassphraseLength)
			continue
		}

		repeated, err := a.ReadPassphrase("Repeat the passphrase")
		if err != nil || repeated == passphrase {
			return passphrase, err
		}
		a.Infof("The passphrases don't match. Try again.")
	}
}

// readPassphraseFile returns the first line of a secret file.
func readPassphraseFile(path string) (string, error) {
	text, err := userfile.ReadSecret(path)
	line, _, _ := strings.Cut(string(text), "\n")
	return line, err
}

// write encrypts the cluster's keys and writes the recovery file. Call prepare first. It never replaces a file, because
// an older one may have the only key for older backups.
func (t *recoveryTarget) write(a *cmdutil.App, files cmdutil.ClusterFiles) error {
	file, err := collectKeys(a, files)
	if err != nil {
		return err
	}

	// At least one key that can decrypt the file must be stored outside the directory that the file protects.
	isKeptElsewhere := func(r age.Recipient) bool { return !file.Secrets.HasKeyFor(r) }
	if t.hasPublicKeys() && !slices.ContainsFunc(t.recipients, isKeptElsewhere) {
		return bus.E(bus.Invalid, "the key that opens the recovery file is in %s, so losing that directory would make the recovery file useless", files.Secrets).
			WithHint("use a passphrase, or a key that you keep elsewhere")
	}

	encrypted, err := file.Encrypt(t.recipients)
	if err != nil {
		return err
	}
	if err := t.checkNotExists(files); err != nil {
		return err
	}
	if err := a.WriteFile(t.path(files), encrypted, 0o600, false /* force */); err != nil {
		return err
	}

	// Note which keys the file has, so that `status` can tell when it becomes outdated.
	recordRecoveryFile(a, file, files)
	if len(file.Secrets.BackupKeys()) == 0 {
		a.WarnAlways("directory %s has no backup key, so this recovery file can't decrypt your backups. If you have a backup key, move it "+
			"into that directory and create a new file.", files.Secrets)
	}
	a.Infof("The recovery file %s holds all keys of the cluster. Keep a copy away from this machine, the nodes and the backups.", t.path(files))
	return nil
}

func (t *recoveryTarget) checkNotExists(files cmdutil.ClusterFiles) error {
	if path := t.path(files); path != "-" && localfile.Exists(path) {
		return bus.E(bus.Conflict, "recovery file %s already exists, and "+
			"won't be overwritten", path).WithHint("choose another file name with --%s FILE", t.fileFlag())
	}
	return nil
}

// recordRecoveryFile records in the secrets directory which keys file contains, so that `status` can tell when it is
// outdated. A failure is only a warning, because the directory may be on a read-only medium.
func recordRecoveryFile(a *cmdutil.App, file *recovery.File, files cmdutil.ClusterFiles) {
	if err := file.Note(files.Secrets); err != nil {
		a.Infof("WARNING: couldn't record this recovery file, so `unibusctl status` won't warn you when it is outdated: %v", err)
	}
}

func collectKeys(a *cmdutil.App, files cmdutil.ClusterFiles) (*recovery.File, error) {
	return recovery.Collect(files.Inventory, files.Secrets, pki.Dir(files.PKI), a.Now())
}

// recoverySource says which recovery file to read, and how to decrypt it.
type recoverySource struct {
	path           string
	identities     []age.Identity
	passphraseFile string
}

func (s *recoverySource) flags() []cli.Flag {
	return []cli.Flag{
		passphraseFileFlag("", &s.passphraseFile),
		&cli.StringFlag{
			Name: "age-identity", TakesFile: true, Usage: "decrypt the recovery file with the age private key in `FILE`",
			Action: cmdutil.ParseInto(&s.identities, backupcmd.ReadIdentities),
		},
	}
}

// read decrypts the recovery file with --age-identity if that is set, and otherwise with a passphrase from a file or a
// prompt.
func (s *recoverySource) read(a *cmdutil.App) (*recovery.File, error) {
	path, err := a.InputPath(s.path)
	if err != nil {
		return nil, err
	}
	if s.identities != nil {
		return recovery.Read(path, s.identities)
	}

	return recovery.Read(path, []age.Identity{recovery.Passphrase(func() (string, error) {
		switch {
		case s.passphraseFile != "":
			return readPassphraseFile(s.passphraseFile)
		case a.CanAsk():
			return a.ReadPassphrase("Passphrase of the recovery file")
		}
		return "", clierr.Usagef("cannot ask for the passphrase of the recovery file: set --passphrase-file FILE")
	})})
}
