package inventory

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"filippo.io/age"

	"unibus.internal/cli/unibusctl/internal/ops/offsite"
	"unibus.internal/internal/wording"
)

// BackupSettings describes the scheduled backups that the inventory configures:
//
//	BACKUP_RECIPIENTS=age1...      # enables them; a comma list
//	BACKUP_EVERY=24h BACKUP_AT=02:00 BACKUP_KEEP=2   # optional; these are the defaults
//	BACKUP_NODES=n1,n2             # optional; the default is all
//	BACKUP_SPREAD=yes              # optional; the nodes divide BACKUP_EVERY evenly
//	BACKUP_PLACE=offsite:unibus    # or BACKUP_COMMAND='put $UNIBUS_BACKUP_NAME'
//	BACKUP_SECRETS=rclone.conf     # files in secrets/offsite that either needs
type BackupSettings struct {
	Recipients []string
	Every      time.Duration
	At         time.Duration // after midnight, UTC
	Keep       int
	Nodes      []string // empty: all
	IsSpread   bool
	Place      offsite.Destination
	Command    string
	Secrets    []string

	IsOff bool // BACKUP_EVERY=never: the operator wants none. All other fields are empty.
}

// DefaultBackupKeep is the number of full backups that a node keeps.
const DefaultBackupKeep = 2

const (
	backupCommandKey = "BACKUP_COMMAND"
	backupPlaceKey   = "BACKUP_PLACE"
	backupSecretsKey = "BACKUP_SECRETS"
	defaultBackupAt  = 2 * time.Hour
	oneDay           = 24 * time.Hour
	maxBackupDays    = 7
	maxBackupKeep    = 10_000
)

// IsDeclared reports whether scheduled backups are configured.
func (b BackupSettings) IsDeclared() bool { return len(b.Recipients) > 0 }

// LeavesSite reports whether the nodes upload their backups off-site.
func (b BackupSettings) LeavesSite() bool { return b.Place != "" || b.Command != "" }

// KeptOn returns the number of full backups that a node keeps, which is 0 if it makes none.
func (b BackupSettings) KeptOn(node string) int {
	if len(b.Nodes) > 0 && !slices.Contains(b.Nodes, node) {
		return 0
	}
	return b.Keep
}

// BackupDiskNeed returns the disk space in bytes that a node needs to retain keep backups of storedBytes of
// incompressible data. A new backup is finished before the oldest is deleted, and base64 adds a third.
func BackupDiskNeed(keep int, storedBytes int64) int64 {
	if keep == 0 {
		return 0
	}
	return int64(keep+1) * storedBytes * 4 / 3
}

// backupSetters maps each BACKUP_ key of the inventory file to a function that validates its value and stores it in
// p.inv.Backup.
func (p *inventoryParser) backupSetters() map[string]func(string) error {
	b := &p.inv.Backup
	return map[string]func(string) error{
		"BACKUP_RECIPIENTS": b.setRecipients,
		"BACKUP_EVERY":      b.setEvery,
		"BACKUP_AT":         b.setAt,
		"BACKUP_KEEP":       intSetter(&b.Keep, 1, maxBackupKeep, "BACKUP_KEEP must be a number from 1 to 10000, not %q"),
		"BACKUP_NODES": func(list string) error {
			b.Nodes = splitSet(list)
			return nil
		},
		backupCommandKey: func(command string) error {
			b.Command = command
			return CheckBackupCommand(command)
		},
		"BACKUP_SPREAD": b.setSpread,
		backupPlaceKey: func(text string) (err error) {
			b.Place, err = offsite.Parse(text)
			return err
		},
		backupSecretsKey: func(list string) error {
			b.Secrets = splitSet(list)
			for _, name := range b.Secrets {
				if err := CheckBackupSecretName(name); err != nil {
					return err
				}
			}
			return nil
		},
	}
}

// splitSet splits a comma-separated list into sorted, unique words.
func splitSet(list string) []string {
	words := strings.Fields(strings.ReplaceAll(list, ",", " "))
	slices.Sort(words)
	return slices.Compact(words)
}

// wholePlaceholderPattern matches only whole names, because a bucket may be called todo-app or exchange-messages.
var wholePlaceholderPattern = regexp.MustCompile(`(?i)(^|[\s:/=@])(change[_-]?me|replace[_-]?me|xxx+|<[\w-]+>)($|[\s:/])`)

// isPlaceholderValue reports whether the value of the given inventory key looks like example text that the operator
// must replace.
func isPlaceholderValue(key, value string) bool {
	if strings.HasPrefix(key, "BACKUP_") {
		return wholePlaceholderPattern.MatchString(value)
	}
	return IsPlaceholder(value)
}

// urlPasswordPattern matches a URL up to the end of its password. It doesn't match a password that comes from a shell
// variable or command.
var urlPasswordPattern = regexp.MustCompile(`(://[\w.%@+-]*:)[\w.%+=~!*,^-]+@`)

// HasURLPassword reports whether a command would put a password into the inventory.
func HasURLPassword(command string) bool { return urlPasswordPattern.MatchString(command) }

// withoutURLPassword masks the passwords of URLs in command. Plans need this, because they are stored in the audit log.
func withoutURLPassword(command string) string {
	return urlPasswordPattern.ReplaceAllString(command, "${1}***@")
}

// SetOtherSite writes b's off-site upload settings (Place, Command and Secrets) to the inventory text. It removes the
// keys whose values are empty.
func (f *File) SetOtherSite(b BackupSettings) error {
	for _, a := range []assignment{
		{key: backupPlaceKey, value: string(b.Place)},
		{key: backupCommandKey, value: b.Command},
		{key: backupSecretsKey, value: strings.Join(b.Secrets, ",")},
	} {
		if a.value == "" {
			f.Delete(a.key)
		} else if err := f.Set(a.key, a.value); err != nil {
			return err
		}
	}
	return nil
}

// CheckBackupCommand validates the shell command that uploads backups off-site. The command must use
// $UNIBUS_BACKUP_NAME, fit between single quotes in the inventory file, and be one printable line, so that it can be
// shown to the operator in full.
func CheckBackupCommand(command string) error {
	switch {
	case strings.TrimSpace(command) == "" || isPlaceholderValue(backupCommandKey, command):
		return errors.New("the backup command is empty or still contains a placeholder: specify the command that uploads your backups")
	case strings.ContainsAny(command, "'\u201c\u201d\u201e\u2018\u2019\u201a"): // the single quote, and typographic quotes
		return errors.New(`the backup command may contain only " for quotes`)
	case strings.ContainsFunc(command, func(r rune) bool { return !unicode.IsPrint(r) }):
		return errors.New("the backup command must be one line of printable characters")
	case !strings.Contains(command, "UNIBUS_BACKUP_NAME"): // in double quotes, the operator's shell has already expanded it
		return errors.New("the backup command must use $UNIBUS_BACKUP_NAME, or each backup would overwrite the previous one. " +
			"Put single quotes around the command so that your shell doesn't expand the variable")
	}
	return nil
}

// CheckBackupSecretName returns an error unless name is a plain file name. A path could cause one of the operator's own
// keys to be copied to the nodes.
func CheckBackupSecretName(name string) error {
	if !wordPattern.MatchString(name) {
		return fmt.Errorf("%q is not a valid file name for secrets/offsite: start with a letter or digit, and use only letters, digits, "+
			"dots, dashes and underscores", name)
	}
	return nil
}

// setRecipients parses and validates BACKUP_RECIPIENTS, the age public keys to which backups are encrypted. Its errors
// don't quote the value, because the operator may have pasted the secret key.
func (b *BackupSettings) setRecipients(list string) error {
	b.Recipients = splitSet(list)
	lacksAgePrefix := func(word string) bool { return !strings.HasPrefix(word, "age1") }
	recipients, err := age.ParseRecipients(strings.NewReader(strings.Join(b.Recipients, "\n"))) //nolint:staticcheck // operators may have X25519 keys
	if err != nil || slices.ContainsFunc(b.Recipients, lacksAgePrefix) {
		return errors.New("BACKUP_RECIPIENTS must be public keys in age format (age1...). To create one, run: unibusctl backup key " +
			"--out FILE")
	}

	// A trial encryption checks that age accepts this combination of recipients.
	if _, err := age.Encrypt(io.Discard, recipients...); err != nil {
		return fmt.Errorf("BACKUP_RECIPIENTS: %w", err)
	}
	return nil
}

// setEvery parses BACKUP_EVERY, the backup interval. It accepts "never", a whole number of minutes that divides a day
// evenly (such as "6h"), or a whole number of days (such as "3d").
func (b *BackupSettings) setEvery(value string) error {
	if value == "never" {
		b.IsOff = true
		return nil
	}

	// Parse errors are ignored, because they leave a value that fails the range check below.
	b.Every, _ = time.ParseDuration(value)
	if number, isDays := strings.CutSuffix(value, "d"); isDays {
		days, _ := strconv.ParseUint(number, 10, 8)
		b.Every = time.Duration(days) * oneDay
	}

	isInRange := b.Every > 0 && b.Every <= maxBackupDays*oneDay && b.Every%time.Minute == 0
	if !isInRange || (oneDay%b.Every != 0 && b.Every%oneDay != 0) {
		return fmt.Errorf("BACKUP_EVERY must divide a day evenly (such as 30m, 6h or 24h), "+
			"be a number of days up to 7d, or be never; got %q", value)
	}
	return nil
}

func (b *BackupSettings) setSpread(value string) error {
	if value != "yes" && value != "no" {
		return fmt.Errorf("BACKUP_SPREAD must be yes or no, not %q", value)
	}
	b.IsSpread = value == "yes"
	return nil
}

func (b *BackupSettings) setAt(value string) error {
	at, err := time.Parse("15:04", value)
	if err != nil {
		return fmt.Errorf("BACKUP_AT must be a time of day in UTC, such as 02:00, not %q", value)
	}
	b.At = at.Sub(at.Truncate(oneDay))
	return nil
}

// finishBackup checks the backup settings against each other and against the list of nodes, and fills in their
// defaults.
func (p *inventoryParser) finishBackup() error {
	b := &p.inv.Backup
	if b.IsOff {
		// BACKUP_EVERY=never overrides all other backup settings.
		*b = BackupSettings{IsOff: true}
		return nil
	}

	// Without recipients there are no scheduled backups, so any other BACKUP_ key is a mistake.
	if !b.IsDeclared() {
		for _, key := range slices.Sorted(maps.Keys(p.backupSetters())) {
			if line, isSet := p.lineOfKey[key]; isSet {
				return p.errorf(line, "%s needs BACKUP_RECIPIENTS, the public key used to encrypt backups", key)
			}
		}
		return nil
	}

	for _, name := range b.Nodes {
		if _, err := p.inv.Node(name); err != nil {
			return p.errorf(p.lineOfKey["BACKUP_NODES"], "BACKUP_NODES lists %q, which is not a node in this file", name)
		}
	}
	switch {
	case len(b.Secrets) > 0 && !b.LeavesSite():
		return p.errorf(p.lineOfKey[backupSecretsKey], "BACKUP_SECRETS needs BACKUP_COMMAND or BACKUP_PLACE")
	case b.Place != "" && b.Command != "":
		return p.errorf(p.lineOfKey[backupPlaceKey], "set either BACKUP_PLACE or BACKUP_COMMAND, but not both")
	case b.Place.IsRemote() && !slices.Contains(b.Secrets, offsite.RcloneConfig):
		return p.errorf(p.lineOfKey[backupPlaceKey], "BACKUP_PLACE is an rclone remote, so it needs BACKUP_SECRETS=%s", offsite.RcloneConfig)
	}

	b.Every = cmp.Or(b.Every, oneDay)
	b.Keep = cmp.Or(b.Keep, DefaultBackupKeep)
	if _, isSet := p.lineOfKey["BACKUP_AT"]; !isSet {
		b.At = defaultBackupAt
	}
	return nil
}

// BackupChange describes one change to the backup settings, as a line of the plan that the operator confirms.
type BackupChange struct {
	Text string
	// IsAccess is set if the change affects who receives or can read the backups, which contain all messages. Never
	// shorten such a line.
	IsAccess bool
}

// BackupChanges describes the differences between two sets of backup settings, for the operator to review. Each text
// follows the prefix "backups: ", as in "backups: new ones can be read by: age1...". The first argument of add marks a
// change to who can get or read backups, or the end of all backups.
func BackupChanges(before, after BackupSettings) (changes []BackupChange) {
	add := func(affectsAccess bool, format string, args ...any) {
		changes = append(changes, BackupChange{"backups: " + fmt.Sprintf(format, args...), affectsAccess})
	}

	switch {
	case !after.IsDeclared() && before.IsDeclared(): // backups are being turned off
		add(true, "no more are made or copied, and no alert watches them; existing ones stay")
		return changes
	case before.schedule() == after.schedule(): // the schedule is unchanged
	case before.IsDeclared():
		add(false, "%s (was: %s)", after.schedule(), before.schedule())
	default:
		add(false, "%s", after.schedule())
	}
	if after.Keep < before.Keep {
		add(false, "the next one deletes all but the newest %d on its node", after.Keep)
	}

	// Changes to the off-site upload, which uses either a shell command or a destination (Place).
	if before.Command != after.Command && before.Command != "" {
		add(true, "no longer copied off the site by: %s", withoutURLPassword(before.Command))
	}
	if before.Command != after.Command && after.Command != "" {
		add(true, "copied off the site by: %s", withoutURLPassword(after.Command))
	}
	if before.Place != after.Place && before.Place != "" {
		add(true, "no longer copied off the site to %s", before.Place)
	}
	if before.Place != after.Place && after.Place != "" {
		add(true, "copied off the site to %s", after.Place)
	}
	if !slices.Equal(before.Secrets, after.Secrets) && after.Place != "" {
		add(true, "the nodes get from secrets/offsite: %s", cmp.Or(strings.Join(after.Secrets, ", "), "nothing"))
	}
	if !slices.Equal(before.Secrets, after.Secrets) && after.Command != "" {
		add(true, "the command gets from secrets/offsite: %s", cmp.Or(strings.Join(after.Secrets, ", "), "nothing"))
	}

	// Changes to the keys that can decrypt new backups.
	for _, r := range before.Recipients {
		if !slices.Contains(after.Recipients, r) {
			add(true, "new ones can no longer be read by: %s", r)
		}
	}
	for _, r := range after.Recipients {
		if !slices.Contains(before.Recipients, r) {
			add(true, "new ones can be read by: %s", r)
		}
	}
	return changes
}

func (b BackupSettings) schedule() string {
	nodes := cmp.Or(strings.Join(b.Nodes, ", "), "each node")
	if b.IsSpread {
		nodes += ", spread evenly"
	}
	return fmt.Sprintf("every %s from %s UTC on %s, keeping %d", wording.FormatDuration(b.Every), time.Time{}.Add(b.At).Format("15:04"), nodes, b.Keep)
}
