package nodeconf

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"path/filepath"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/offsite"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/backups"
)

// These are in the directory of secrets.
const (
	BackupKeyFile = "backup.key" // reads backups, and never comes onto a node
	OffsiteDir    = "offsite"    // has the files of BACKUP_SECRETS
)

// maxOffsiteBytes limits the files of BACKUP_SECRETS. systemd gives a unit 1 MiB for all its credentials.
const maxOffsiteBytes = 256 << 10

// backupFiles returns the declaration of backups, and the secrets of the other site. Without a declaration both are emptied.
func backupFiles(inv *inventory.Inventory, secretsDir string) ([]remote.File, error) {
	b := inv.Backup
	declaration := remote.File{Name: backups.DeclarationFile, Mode: 0o644, ReplaceOnly: !b.IsDeclared()}
	secretsFile := remote.File{Name: remote.OffsiteSecretsFile, Mode: 0o600, ReplaceOnly: !b.IsDeclared()}
	if !b.IsDeclared() {
		return []remote.File{declaration, secretsFile}, nil
	}
	d := backups.Declaration{
		EveryMinutes: int(b.Every.Minutes()),
		AtMinute:     int(b.At.Minutes()),
		Keep:         b.Keep,
		Command:      b.Command,
		Recipients:   b.Recipients,
		Place:        string(b.Place),
		IsSpread:     b.IsSpread,
	}
	if b.Place != "" {
		d.Command = b.Place.BackupCommand()
	}
	for _, n := range inv.Nodes {
		if b.KeptOn(n.Name) > 0 {
			d.Nodes = append(d.Nodes, n.Name)
		}
	}
	var text bytes.Buffer
	e := json.NewEncoder(&text)
	e.SetEscapeHTML(false) // people read the command in the diff of a plan
	e.SetIndent("", "  ")
	if err := e.Encode(d); err != nil {
		return nil, err
	}
	declaration.Data = text.Bytes()

	files, err := ReadOffsiteSecrets(OffsitePaths(secretsDir, b.Secrets))
	if err != nil {
		return nil, err
	}
	if b.Place != "" {
		files = offsite.Files(files)
	}
	secretsFile.Data, err = json.Marshal(files)
	return []remote.File{declaration, secretsFile}, err
}

// OffsitePaths returns where a cluster directory has the files of BACKUP_SECRETS.
func OffsitePaths(secretsDir string, names []string) (paths []string) {
	for _, name := range names {
		paths = append(paths, filepath.Join(secretsDir, OffsiteDir, name))
	}
	return paths
}

// ReadOffsiteSecrets returns the files that the backup command needs, by their names without a directory.
func ReadOffsiteSecrets(paths []string) (map[string][]byte, error) {
	files := map[string][]byte{}
	size := 0
	for _, path := range paths {
		name := filepath.Base(path)
		if err := inventory.CheckBackupSecretName(name); err != nil {
			return nil, bus.E(bus.Invalid, "%w", err)
		}
		data, err := bus.ReadFile(path, maxOffsiteBytes)
		size += len(data)
		switch {
		case size > maxOffsiteBytes, errors.Is(err, bus.ErrFileTooLarge):
			return nil, bus.E(bus.Invalid, "cannot add file %s: the secret files for uploading backups are limited to %d KiB in total",
				path, maxOffsiteBytes>>10)
		case err != nil:
			return nil, bus.E(bus.Invalid, "cannot read a secret file for the backup command: %w", err).
				WithHint("get the missing file from the operator who added it, or from their recovery file")
		case files[name] != nil:
			return nil, bus.E(bus.Invalid, "two secret files for the backup command have the same name, %s", name)
		case bytes.Contains(data, []byte("AGE-SECRET-KEY-")):
			return nil, bus.E(bus.Invalid, "file %s contains a decryption key, which must not be copied to the nodes", path).
				WithHint("list only the credential files that the backup command needs to log in to the backup destination")
		}
		files[name] = data
	}
	return files, nil
}

// CheckBackupsApplied returns an error unless the node has the inventory's declaration of backups, and its secrets.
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
