package recovery

import (
	"archive/tar"
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"filippo.io/age"
	"filippo.io/age/armor"
	"golang.org/x/text/unicode/norm"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/internal/wording"
)

// These are the names in the archive, which match those in a cluster directory.
const (
	SettingsName = "nats.conf"
	secretsDir   = "secrets/"
	pkiDir       = "pki/"
)

// maxFileBytes is a hundred times what a cluster needs.
const maxFileBytes = 4 << 20

// File is the content of a recovery file.
type File struct {
	CreatedAt time.Time
	Secrets   Keys
	CAs       Keys

	// The nodes and the backups may have newer versions of these two files.
	Inventory []byte
	Settings  []byte // nil if there is no nats.conf
}

// Encrypt returns the recovery file encrypted to recipients, as text that can be stored in a password manager.
func (f *File) Encrypt(recipients []age.Recipient) ([]byte, error) {
	var text bytes.Buffer
	armored := armor.NewWriter(&text)
	encrypted, err := age.Encrypt(armored, recipients...)
	if err != nil {
		return nil, bus.E(bus.Invalid, "cannot encrypt to these recipients: %w", err)
	}
	if err := errors.Join(f.writeArchive(encrypted), encrypted.Close(), armored.Close()); err != nil {
		return nil, fmt.Errorf("cannot encrypt the recovery file: %w", err)
	}

	if text.Len() > maxFileBytes {
		return nil, bus.E(bus.Invalid, "the key directories are too large for a recovery file: they contain more than %s",
			wording.FormatSize(maxFileBytes)).
			WithHint("move everything except keys and certificates out of those directories")
	}
	return text.Bytes(), nil
}

// writeArchive writes f to w as a tar archive that is laid out like a cluster directory.
func (f *File) writeArchive(w io.Writer) error {
	entries := f.keysByPath()
	entries[inventory.FileName] = f.Inventory
	if f.Settings != nil {
		entries[SettingsName] = f.Settings
	}

	archive := tar.NewWriter(w)
	for _, name := range slices.Sorted(maps.Keys(entries)) {
		header := &tar.Header{Name: name, Mode: 0o600, Size: int64(len(entries[name])), ModTime: f.CreatedAt}
		if err := archive.WriteHeader(header); err != nil {
			return err
		}
		if _, err := archive.Write(entries[name]); err != nil {
			return err
		}
	}
	return archive.Close()
}

// keysByPath returns all secrets and CA files, by their path in a cluster directory.
func (f *File) keysByPath() map[string][]byte {
	all := map[string][]byte{}
	for name, data := range f.Secrets {
		all[secretsDir+name] = data
	}
	for name, data := range f.CAs {
		all[pkiDir+name] = data
	}
	return all
}

// KeyNames returns the paths of the keys in a cluster directory, sorted.
func (f *File) KeyNames() []string { return slices.Sorted(maps.Keys(f.keysByPath())) }

// Differences returns the sorted paths of the keys that differ between the two files. It includes "BACKUP_PLACE" if the
// backup destination differs.
func (f *File) Differences(other *File) []string { return f.digests().differences(other.digests()) }

// Read decrypts the recovery file at path.
func Read(path string, identities []age.Identity) (*File, error) {
	encrypted, err := readEncrypted(path)
	if err != nil {
		return nil, err
	}

	decrypted, err := age.Decrypt(encrypted, identities...)
	if identityErr, ok := errors.AsType[identityError](err); ok { // the passphrase couldn't be obtained
		return nil, identityErr.error
	}
	if _, ok := errors.AsType[*age.NoIdentityMatchError](err); ok {
		return nil, bus.E(bus.Invalid, "this passphrase or key does not open the recovery file %s", path).
			WithHint("enter the passphrase that the file was created with, " +
				"or pass a key that it was encrypted to with --age-identity FILE")
	}
	if err != nil {
		return nil, damagedFileError(path, err)
	}

	f, err := parseArchive(decrypted)
	if err != nil {
		return nil, damagedFileError(path, err)
	}
	return f, nil
}

func damagedFileError(path string, cause error) error {
	return bus.E(bus.Invalid, "%s is damaged, or is not a recovery file: %w", path, cause).WithHint("use another copy")
}

// readEncrypted returns the binary age data of the recovery file at path, which may be stored as text or in binary.
func readEncrypted(path string) (io.Reader, error) {
	data, err := userfile.ReadFile(path, maxFileBytes)
	if err != nil {
		return nil, fmt.Errorf("cannot read the recovery file: %w", err)
	}
	if bytes.HasPrefix(data, []byte("age-encryption.org/")) { // the user has re-encrypted it with the age tool
		return bytes.NewReader(data), nil
	}
	return decodeArmor(path, string(userfile.NormalizeText(data)))
}

// decodeArmor returns the binary data in the armored (PEM-like) text of an age file. It ignores all white space, which
// a password manager may have changed, and any notes outside the markers. age authenticates what is left. No error
// quotes the text, which may be some other secret.
func decodeArmor(path, text string) (io.Reader, error) {
	_, body, hasHeader := strings.Cut(withoutSpace(text), withoutSpace(armor.Header))
	if !hasHeader {
		return nil, bus.E(bus.Invalid, "%s is not a recovery file: it is not encrypted with age", path)
	}
	body, _, hasFooter := strings.Cut(body, withoutSpace(armor.Footer))
	if !hasFooter {
		return nil, bus.E(bus.Invalid, "%s is damaged: its end is cut off. If you copied it from a password manager, check that it "+
			"wasn't truncated there",
			path).WithHint("use another copy")
	}
	return base64.NewDecoder(base64.StdEncoding, strings.NewReader(body)), nil
}

// withoutSpace removes all white space and invisible formatting characters from text.
func withoutSpace(text string) string {
	isInvisible := func(r rune) bool { return unicode.IsSpace(r) || unicode.Is(unicode.Cf, r) }
	return strings.Join(strings.FieldsFunc(text, isInvisible), "")
}

// parseArchive reads a decrypted recovery file, which is a tar archive. It fails if the archive is too large, has
// unexpected entries, or lacks the keys or the inventory.
func parseArchive(r io.Reader) (*File, error) {
	f := &File{Secrets: Keys{}, CAs: Keys{}}
	archive := tar.NewReader(r)
	bytesLeft := int64(maxFileBytes)

	for {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return nil, err
		}

		bytesLeft -= header.Size
		if header.Typeflag != tar.TypeReg || bytesLeft < 0 {
			return nil, fmt.Errorf("%s is too large, or not a regular file", wording.Quote(header.Name))
		}
		data, err := io.ReadAll(archive)
		if err != nil {
			return nil, err
		}
		if err := f.add(header.Name, data); err != nil {
			return nil, err
		}
		f.CreatedAt = header.ModTime.UTC()
	}

	if f.Inventory == nil || len(f.Secrets) == 0 || len(f.CAs) == 0 {
		return nil, errors.New("the recovery file is incomplete: the keys or the inventory are missing from it")
	}
	return f, nil
}

// add stores an archive entry in f. It rejects unknown paths, including any that would lead out of the two key
// directories.
func (f *File) add(path string, data []byte) error {
	dir, name, _ := strings.Cut(path, "/")
	switch {
	case path == inventory.FileName:
		f.Inventory = data
	case path == SettingsName:
		f.Settings = data
	case dir+"/" == secretsDir && isKeyName(name):
		f.Secrets[name] = data
	case dir+"/" == pkiDir && isKeyName(name):
		f.CAs[name] = data
	default:
		return fmt.Errorf("the recovery file contains %s, which does not belong in a cluster directory", wording.Quote(path))
	}
	return nil
}

// maxWorkFactor is the scrypt work factor that the age library and tool write. It takes 256 MiB, which each step doubles.
const maxWorkFactor = 18

// Passphrase is an age identity that asks for a passphrase. It is called only for a file that is encrypted with one.
type Passphrase func() (string, error)

// identityError is a failure to get the passphrase, which says nothing about the file.
type identityError struct{ error }

// Unwrap implements age.Identity. It asks for the passphrase, and tries each likely spelling of it to decrypt the file
// key.
func (p Passphrase) Unwrap(stanzas []*age.Stanza) ([]byte, error) {
	if len(stanzas) != 1 || stanzas[0].Type != "scrypt" {
		return nil, identityError{clierr.Usagef("the recovery file is encrypted to a key, and has no passphrase: set --age-identity FILE")}
	}

	if args := stanzas[0].Args; len(args) == 2 { // the salt and the work factor; age rejects anything else
		if workFactor, _ := strconv.Atoi(args[1]); workFactor > maxWorkFactor {
			return nil, identityError{bus.E(bus.Invalid, "the recovery file's passphrase has the work factor %d, but the limit is %d",
				workFactor, maxWorkFactor).
				WithHint("if you trust the file, decrypt it with age --decrypt, and encrypt the result again with age --passphrase")}
		}
	}

	passphrase, err := p()
	if err != nil {
		return nil, identityError{err}
	}

	for _, spelling := range spellingsOf(passphrase) {
		identity, err := age.NewScryptIdentity(spelling)
		if err != nil { // the passphrase is empty
			continue
		}
		if key, err := identity.Unwrap(stanzas); !errors.Is(err, age.ErrIncorrectIdentity) {
			return key, err
		}
	}
	return nil, age.ErrIncorrectIdentity
}

// spellingsOf returns the variants of a passphrase to try: as given, and with the white space or Unicode normalization
// that it may have had before it was pasted, or typed on another system.
func spellingsOf(passphrase string) (spellings []string) {
	tidy := strings.Join(strings.Fields(passphrase), " ")
	for _, s := range []string{passphrase, strings.TrimSpace(passphrase), norm.NFC.String(tidy), norm.NFD.String(tidy)} {
		if !slices.Contains(spellings, s) {
			spellings = append(spellings, s)
		}
	}
	return spellings
}
