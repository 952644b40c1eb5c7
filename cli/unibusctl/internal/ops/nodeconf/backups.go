package nodeconf

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"path/filepath"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/offsite"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/backup/backups"
)

// These names are relative to the secrets directory.
const (
	BackupKeyFile = "backup.key" // decrypts backups; never copied to a node
	OffsiteDir    = "offsite"    // holds the files listed in BACKUP_SECRETS
)

// maxOffsiteBytes limits the files of BACKUP_SECRETS. systemd gives a unit 1 MiB for all its credentials.
const maxOffsiteBytes = 256 << 10

// backupFiles returns the two files that configure scheduled backups on a node: the backup settings, and the
// credentials for uploading off-site. If the inventory has no scheduled backups, both files are empty and only
// overwrite existing ones.
func backupFiles(inv *inventory.Inventory, secretsDir string) ([]remote.File, error) {
	settings := inv.Backup
	settingsFile := remote.File{Name: backups.DeclarationFile, Mode: 0o644, ReplaceOnly: !settings.IsDeclared()}
	secretsFile := remote.File{Name: remote.OffsiteSecretsFile, Mode: 0o600, ReplaceOnly: !settings.IsDeclared()}
	if !settings.IsDeclared() {
		return []remote.File{settingsFile, secretsFile}, nil
	}

	config := backups.Declaration{
		EveryMinutes: int(settings.Every.Minutes()),
		AtMinute:     int(settings.At.Minutes()),
		Keep:         settings.Keep,
		Command:      settings.Command,
		Recipients:   settings.Recipients,
		Place:        string(settings.Place),
		IsSpread:     settings.IsSpread,
	}

	// Place is a configured backup destination, which comes with its own upload command.
	if settings.Place != "" {
		config.Command = settings.Place.BackupCommand()
	}
	for _, n := range inv.Nodes {
		if settings.KeptOn(n.Name) > 0 { // only the nodes that make backups
			config.Nodes = append(config.Nodes, n.Name)
		}
	}

	var text bytes.Buffer
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false) // people read the command in the diff of a plan
	encoder.SetIndent("", "  ")
	if err := encoder.Encode(config); err != nil {
		return nil, err
	}
	settingsFile.Data = text.Bytes()

	credentials, err := ReadOffsiteSecrets(OffsitePaths(secretsDir, settings.Secrets))
	if err != nil {
		return nil, err
	}
	if settings.Place != "" {
		credentials = offsite.Files(credentials)
	}
	secretsFile.Data, err = json.Marshal(credentials)
	return []remote.File{settingsFile, secretsFile}, err
}

// OffsitePaths returns the paths of the named BACKUP_SECRETS files in a secrets directory.
func OffsitePaths(secretsDir string, names []string) (paths []string) {
	for _, name := range names {
		paths = append(paths, filepath.Join(secretsDir, OffsiteDir, name))
	}
	return paths
}

// ReadOffsiteSecrets reads the credential files for uploading backups off-site, and returns their contents by base
// name. It rejects files that are too large in total, have the same name, or contain a key that decrypts backups.
func ReadOffsiteSecrets(paths []string) (map[string][]byte, error) {
	files := map[string][]byte{}
	totalSize := 0
	for _, path := range paths {
		name := filepath.Base(path)
		if err := inventory.CheckBackupSecretName(name); err != nil {
			return nil, bus.E(bus.Invalid, "%w", err)
		}

		data, err := userfile.ReadFile(path, maxOffsiteBytes)
		totalSize += len(data)
		switch {
		case totalSize > maxOffsiteBytes, errors.Is(err, userfile.ErrFileTooLarge):
			return nil, bus.E(bus.Invalid, "cannot add file %s: the secret files for uploading backups are limited to %d KiB in total",
				path, maxOffsiteBytes>>10)
		case err != nil:
			return nil, bus.E(bus.Invalid, "cannot read a secret file for the backup command: %w", err).
				WithHint("get the missing file from the operator who added it, or from their recovery file")
		case files[name] != nil:
			return nil, bus.E(bus.Invalid, "two secret files for the backup command have the same name, %s", name)
		case bytes.Contains(userfile.NormalizeText(data), []byte("AGE-SECRET-KEY-")):
			return nil, bus.E(bus.Invalid, "file %s contains a decryption key, which must not be copied to the nodes", path).
				WithHint("list only the credential files that the backup command needs to log in to the backup destination")
		}
		files[name] = data
	}
	return files, nil
}

// CheckBackupsApplied returns an error unless the backup settings and upload credentials on node h match the inventory.
func CheckBackupsApplied(ctx context.Context, h *remote.Host, inv *inventory.Inventory, secretsDir string) error {
	files, err := backupFiles(inv, secretsDir)
	if err != nil {
		return err
	}
	probe, err := h.Probe(ctx, files)
	if err == nil && len(probe.Changes) > 0 {
		return bus.E(bus.Conflict, "the backup settings or secrets on node %s differ from those in the inventory %s", h.Name, inv.Path).
			WithHint("unibusctl cluster apply")
	}
	return err
}
