package opscmd

import (
	"cmp"
	"path/filepath"
	"slices"
	"strings"
	"unicode/utf8"

	"filippo.io/age"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/recovery"
	"unibus.internal/cli/unibusctl/internal/term"
)

// This file has the flags and questions with which commands write and read a recovery file.

const recoveryFileName = "recovery.age"

// minPassphraseLength is in characters. A thief of the file can guess without any limit.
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

// flags returns the flags. A command that does more than write the file gives them a prefix.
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

func (t *recoveryTarget) path(files clusterFiles) string {
	return cmp.Or(t.file, filepath.Join(files.dir(), recoveryFileName))
}

func (t *recoveryTarget) hasPublicKeys() bool { return len(t.publicKeys) > 0 || t.recipientsFile != "" }

// prepare reads the recipients, or asks for a passphrase. Call it before the command changes anything.
func (t *recoveryTarget) prepare(a *cmdutil.App) (err error) {
	var passphrase string
	switch {
	case t.recipients != nil: // a pipe can only be read once
		return nil
	case a.IsStdin(t.file):
		return term.Usagef("--%s needs the name of a file", t.fileFlag())
	case t.hasPublicKeys() && t.passphraseFile != "":
		return term.Usagef("encrypt the recovery file with either a passphrase or recipients (age public keys), not both")
	case t.hasPublicKeys():
		if t.recipients, err = readRecipients(t.publicKeys, t.recipientsFile); err != nil {
			return bus.E(bus.Invalid, "cannot encrypt the recovery file: %w", err).
				WithHint("generate a key with age-keygen, and use the public key that it prints as the recipient")
		}
		return nil
	case t.passphraseFile != "":
		passphrase, err = readPassphraseFile(t.passphraseFile)
	case a.CanAsk():
		passphrase, err = askNewPassphrase(a)
	default:
		return term.Usagef("cannot ask for a passphrase for the recovery file: set --%[1]spassphrase-file or --%[1]srecipient", t.flagPrefix)
	}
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

func readPassphraseFile(path string) (string, error) {
	text, err := bus.ReadSecret(path)
	line, _, _ := strings.Cut(string(text), "\n")
	return line, err
}

// write writes the recovery file, after prepare. It replaces no file: an older one may have the only key of older backups.
func (t *recoveryTarget) write(a *cmdutil.App, files clusterFiles) error {
	f, err := collectKeys(a, files)
	if err != nil {
		return err
	}
	isOutside := func(r age.Recipient) bool { return !f.Secrets.HasKeyFor(r) }
	if t.hasPublicKeys() && !slices.ContainsFunc(t.recipients, isOutside) {
		return bus.E(bus.Invalid, "the key that opens the recovery file is in %s, so losing that directory would make the recovery file useless", files.Secrets).
			WithHint("use a passphrase, or a key that you keep elsewhere")
	}
	text, err := f.Encrypt(t.recipients)
	if err != nil {
		return err
	}
	if err := t.refuseExisting(files); err != nil {
		return err
	}
	if err := a.WriteFile(t.path(files), text, 0o600, false); err != nil {
		return err
	}
	noteRecoveryFile(a, f, files)
	if len(f.Secrets.BackupKeys()) == 0 {
		a.WarnAlways("directory %s has no backup key, so this recovery file can't decrypt your backups. If you have a backup key, move it "+
			"into that directory and create a new file.", files.Secrets)
	}
	a.Infof("The recovery file %s holds all keys of the cluster. Keep a copy away from this machine, the nodes and the backups.", t.path(files))
	return nil
}

func (t *recoveryTarget) refuseExisting(files clusterFiles) error {
	if path := t.path(files); path != "-" && term.Exists(path) {
		return bus.E(bus.Conflict, "recovery file %s already exists, and "+
			"won't be overwritten", path).WithHint("choose another file name with --%s FILE", t.fileFlag())
	}
	return nil
}

// noteRecoveryFile lets status tell when f is outdated. The keys may be on a medium that is only for reading.
func noteRecoveryFile(a *cmdutil.App, f *recovery.File, files clusterFiles) {
	if err := f.Note(files.Secrets); err != nil {
		a.Infof("WARNING: couldn't record this recovery file, so `unibusctl status` won't warn you when it is outdated: %v", err)
	}
}

func collectKeys(a *cmdutil.App, files clusterFiles) (*recovery.File, error) {
	return recovery.Collect(files.Inventory, files.Secrets, pki.Dir(files.PKI), a.Now())
}

// recoverySource says which recovery file to read, and with what.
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
			Action: cmdutil.SkipIfEmpty(cmdutil.ParseInto(&s.identities, readIdentities)),
		},
	}
}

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
		return "", term.Usagef("cannot ask for the passphrase of the recovery file: set --passphrase-file FILE")
	})})
}
