package recovery

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// This file detects whether the recovery file is outdated, although the file itself is encrypted and stored elsewhere.

// noteName is the file in secrets/ with the digests of the recovery file that was last written or used here. Its
// leading dot keeps it from being treated as a key.
const noteName = ".recovery-file"

// Backups returns the backup settings in the recovery file's inventory.
func (f *File) Backups() inventory.BackupSettings {
	inv, err := inventory.Parse(inventory.FileName, f.Inventory)
	if err != nil { // the inventory is from a later release
		return inventory.BackupSettings{}
	}
	return inv.Backup
}

// digests returns a fingerprint of everything that a recovery can't take from the backups: a hash of each key, and the
// backup destination.
func (f *File) digests() Keys {
	digests := Keys{"BACKUP_PLACE": []byte(f.Backups().Place)}
	for path, data := range f.keysByPath() {
		digests[path] = fmt.Appendf(nil, "%x", sha256.Sum256(bytes.TrimSpace(userfile.NormalizeText(data))))
	}
	return digests
}

// Note records in the directory secrets that the operator has this recovery file, for [File.Outdated] to compare with.
func (f *File) Note(secrets string) error {
	data, err := json.Marshal(f.digests())
	if err != nil {
		return err
	}
	return localfile.Replace(filepath.Join(secrets, noteName), data, 0o600)
}

// Outdated returns the items that have changed since the operator's last recovery file was made. [File.Note] recorded
// that file's digests in secretsPath, the secrets directory. f holds the current files, as read by [Collect]. The error
// is fs.ErrNotExist if nothing was recorded.
func (f *File) Outdated(secretsPath string) ([]string, error) {
	data, err := os.ReadFile(filepath.Join(secretsPath, noteName))
	if err != nil {
		return nil, err
	}
	var noted Keys
	if err := json.Unmarshal(data, &noted); err != nil {
		return nil, err
	}

	// The inventory may name an off-site backup credential that another operator added, and whose file isn't here. If
	// the recovery file lacks it too, add a placeholder digest, so that it shows up as a change.
	current := f.digests()
	for _, name := range f.Secrets.MissingOffsite(f.Backups()) {
		if path := secretsDir + offsiteDir + name; noted[path] == nil {
			current[path] = []byte("declared")
		}
	}

	// Extra off-site credentials in the recovery file do no harm.
	isSurplus := func(path string) bool { return current[path] == nil && strings.HasPrefix(path, secretsDir+offsiteDir) }
	return slices.DeleteFunc(current.differences(noted), isSurplus), nil
}
