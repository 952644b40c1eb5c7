package recovery

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"filippo.io/age"

	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
)

// Keys holds the files at the top of secrets/ or pki/, and those in offsiteDir, by their relative paths.
type Keys map[string][]byte

// maxKeyBytes distinguishes keys from the backups and binaries that may be stored beside them.
const maxKeyBytes = 256 << 10

// offsiteDir has the credentials with which the nodes reach the off-site backup destination.
const offsiteDir = "offsite/"

// isKeyName reports whether name is a plain, non-hidden file name, optionally within offsiteDir.
func isKeyName(name string) bool {
	name = strings.TrimPrefix(name, offsiteDir)
	return filepath.IsLocal(name) && !strings.HasPrefix(name, ".") && !strings.ContainsAny(name, `/\`)
}

// ReadKeys reads the keys in dir and in its subdirectory for off-site credentials. A directory that doesn't exist has
// none.
func ReadKeys(dir string) (Keys, error) {
	keys, err := readFiles(dir)
	if err != nil {
		return nil, err
	}

	offsite, err := readFiles(filepath.Join(dir, offsiteDir))
	for name, data := range offsite {
		keys[offsiteDir+name] = data
	}
	return keys, err
}

// readFiles reads the key files directly in dir. It skips hidden files, large files, recovery files and dangling links.
// A directory that doesn't exist has no keys.
func readFiles(dir string) (Keys, error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("cannot read the keys: %w", err)
	}

	keys := Keys{}
	for _, entry := range entries {
		path := filepath.Join(dir, entry.Name())
		info, err := os.Stat(path) // a key may be a link to another disk
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("cannot read the keys: %w", err)
		}

		isRecoveryFile := filepath.Ext(path) == ".age"
		if !info.Mode().IsRegular() || info.Size() > maxKeyBytes || !isKeyName(entry.Name()) || isRecoveryFile {
			continue
		}
		if keys[entry.Name()], err = os.ReadFile(path); err != nil {
			return nil, fmt.Errorf("cannot read the keys: %w", err)
		}
	}
	return keys, nil
}

// differences returns the sorted names of the keys that differ between k and other, or that only one of them has.
func (k Keys) differences(other Keys) []string {
	names := slices.AppendSeq(slices.Collect(maps.Keys(k)), maps.Keys(other))
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return isSameText(k[name], other[name]) })
}

// Conflicts returns the names under which k and other both have a key, but not the same one. Off-site credentials don't
// count.
func (k Keys) Conflicts(other Keys) []string {
	return slices.DeleteFunc(k.differences(other), func(name string) bool {
		return k[name] == nil || other[name] == nil || strings.HasPrefix(name, offsiteDir)
	})
}

// TakeOffsiteFrom copies other's off-site backup credentials into k, replacing any with the same name.
func (k Keys) TakeOffsiteFrom(other Keys) {
	for name, data := range other {
		if strings.HasPrefix(name, offsiteDir) {
			k[name] = data
		}
	}
}

// Offsite returns the off-site backup credentials with the given names. It skips those that k doesn't have.
func (k Keys) Offsite(names []string) map[string][]byte {
	files := map[string][]byte{}
	for _, name := range names {
		if data, exists := k[offsiteDir+name]; exists {
			files[name] = data
		}
	}
	return files
}

// SetOffsite adds or replaces off-site backup credentials.
func (k Keys) SetOffsite(files map[string][]byte) {
	for name, data := range files {
		k[offsiteDir+name] = data
	}
}

// MissingOffsite returns the names in the inventory's BACKUP_SECRETS that aren't among the keys.
func (k Keys) MissingOffsite(declared inventory.BackupSettings) []string {
	return slices.DeleteFunc(slices.Clone(declared.Secrets), func(name string) bool { return k[offsiteDir+name] != nil })
}

// isSameText reports whether a and b are equal, ignoring text encoding and surrounding white space.
func isSameText(a, b []byte) bool {
	return bytes.Equal(bytes.TrimSpace(userfile.NormalizeText(a)), bytes.TrimSpace(userfile.NormalizeText(b)))
}

// Install writes the keys into dir. During a rotation, a key also has a "next" or "old" file. Install removes such
// files from dir unless k has them too, because they are left from a rotation that has since finished. Call it within
// [Preserve], because it overwrites and deletes keys.
func (k Keys) Install(dir string) error {
	existing, err := ReadKeys(dir)
	if err != nil {
		return err
	}
	if err := k.write(dir); err != nil {
		return err
	}

	for name := range k {
		for _, version := range generations(name) {
			if existing[version] == nil || k[version] != nil {
				continue
			}
			if err := os.Remove(filepath.Join(dir, version)); err != nil {
				return fmt.Errorf("cannot remove a replaced key: %w", err)
			}
		}
	}
	return nil
}

// write stores each key as a file in dir, overwriting existing files. Only certificates are readable by other users.
func (k Keys) write(dir string) error {
	for name, data := range k {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			return fmt.Errorf("cannot create a directory for the keys: %w", err)
		}

		mode := fs.FileMode(0o600)
		if filepath.Ext(name) == ".crt" {
			mode = 0o644
		}
		if err := localfile.Replace(path, data, mode); err != nil {
			return err
		}
	}
	return nil
}

// Collect reads a cluster directory's keys, inventory and nats.conf into a recovery file. It fails if a key is missing
// or corrupt, because that must not come to light only after the cluster is lost.
func Collect(inventoryPath, secrets string, cas pki.Dir, now time.Time) (*File, error) {
	// Validate everything first.
	if _, err := inventory.Read(inventoryPath); err != nil {
		return nil, err
	}
	if err := nodeconf.Check(secrets); err != nil {
		return nil, err
	}
	for _, role := range pki.CAs() {
		if _, err := cas.Rotation(role); err != nil {
			return nil, err
		}
	}

	f := &File{CreatedAt: now.UTC().Truncate(time.Second)}
	var err error
	if f.Secrets, err = ReadKeys(secrets); err != nil {
		return nil, err
	}
	if f.CAs, err = ReadKeys(string(cas)); err != nil {
		return nil, err
	}
	if f.Inventory, err = userfile.ReadText(inventoryPath); err != nil {
		return nil, err
	}
	if settings := filepath.Join(filepath.Dir(inventoryPath), SettingsName); localfile.Exists(settings) {
		f.Settings, err = userfile.ReadText(settings)
	}
	return f, err
}

// BackupKeys returns the age identities that decrypt backups: the one in backup.key, and earlier ones under any name.
// It tries to parse every key file, and skips those that aren't age identities.
func (k Keys) BackupKeys() []age.Identity {
	var all []age.Identity
	for _, data := range k {
		if identities, err := age.ParseIdentities(bytes.NewReader(userfile.NormalizeText(data))); err == nil {
			all = append(all, identities...)
		}
	}
	return all
}

// BackupKeyOf returns the name of a secret in f that can decrypt the scheduled backups of inv, or "" if there is none.
func (f *File) BackupKeyOf(inv *inventory.Inventory) string {
	//nolint:staticcheck // operators may have X25519 keys of age
	recipients, _ := age.ParseRecipients(strings.NewReader(strings.Join(inv.Backup.Recipients, "\n"))) // fails if there are none
	for _, name := range slices.Sorted(maps.Keys(f.Secrets)) {
		if single := (Keys{name: f.Secrets[name]}); slices.ContainsFunc(recipients, single.HasKeyFor) {
			return name
		}
	}
	return ""
}

// HasKeyFor reports whether one of the keys can decrypt what is encrypted to recipient. It tests that with an empty
// message.
func (k Keys) HasKeyFor(recipient age.Recipient) bool {
	var probe bytes.Buffer
	w, err := age.Encrypt(&probe, recipient)
	if err != nil || w.Close() != nil {
		return false
	}
	_, err = age.Decrypt(&probe, k.BackupKeys()...)
	return err == nil
}
