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

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/term"
)

// This file tells whether the recovery file is outdated, although it is encrypted and far away.

// noteName is the file in secrets/ with the digests of the recovery file that was last written or used here. With its dot, it
// counts as no key.
const noteName = ".recovery-file"

// Backups returns what the file's inventory says about backups.
func (f *File) Backups() inventory.BackupSettings {
	inv, err := inventory.Parse(inventory.FileName, f.Inventory)
	if err != nil { // it is of a later release
		return inventory.BackupSettings{}
	}
	return inv.Backup
}

// digests covers what a recovery cannot take from the backups: the keys, and where the backups are.
func (f *File) digests() Keys {
	digests := Keys{"BACKUP_PLACE": []byte(f.Backups().Place)}
	for path, data := range f.keysByPath() {
		digests[path] = fmt.Appendf(nil, "%x", sha256.Sum256(bytes.TrimSpace(bus.NormalizeText(data))))
	}
	return digests
}

// Note records in a directory of secrets that its operator has this file.
func (f *File) Note(secrets string) error {
	data, err := json.Marshal(f.digests())
	if err != nil {
		return err
	}
	return term.WriteFile(filepath.Join(secrets, noteName), data, 0o600, true)
}

// Outdated returns what has changed since the last Note in secrets. f is the directory as [Collect] has read it. The error is
// fs.ErrNotExist if there is no note.
func (f *File) Outdated(secrets string) ([]string, error) {
	data, err := os.ReadFile(filepath.Join(secrets, noteName))
	if err != nil {
		return nil, err
	}
	var noted Keys
	if err := json.Unmarshal(data, &noted); err != nil {
		return nil, err
	}
	current := f.digests()
	for _, name := range f.Secrets.MissingOffsite(f.Backups()) { // another operator has added it
		if path := secretsDir + offsiteDir + name; noted[path] == nil {
			current[path] = []byte("declared")
		}
	}
	// A file that has more than the directory still serves.
	isSurplus := func(path string) bool { return current[path] == nil && strings.HasPrefix(path, secretsDir+offsiteDir) }
	return slices.DeleteFunc(current.differences(noted), isSurplus), nil
}
