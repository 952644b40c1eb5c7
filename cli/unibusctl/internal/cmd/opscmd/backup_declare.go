package opscmd

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"filippo.io/age"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/declare"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/term"
)

// backupSetup turns declared backups on, in a new inventory or an existing one.
type backupSetup struct {
	command string
	secrets cli.StringSlice
}

func (b *backupSetup) flags() []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{
			Name:  "backup-command",
			Usage: "shell `COMMAND` that stores its stdin off the site as $UNIBUS_BACKUP_NAME", Destination: &b.command,
		},
		&cli.StringSliceFlag{
			Name: "backup-secret", TakesFile: true,
			Usage: "`FILE` that the command finds in its directory, such as rclone.conf (repeat)", Destination: &b.secrets,
		},
	}
}

// check validates the flags, and writes nothing.
func (b *backupSetup) check() error {
	if b.command == "" {
		if len(b.secrets.Value()) > 0 {
			return term.Usagef("--backup-secret needs --backup-command")
		}
		return nil
	}
	if err := inventory.CheckBackupCommand(b.command); err != nil {
		return term.Usagef("%v", err)
	}
	_, err := nodeconf.ReadOffsiteSecrets(b.secrets.Value())
	return err
}

// describe returns a line for the plan of a new cluster.
func (b *backupSetup) describe() string {
	nightly := fmt.Sprintf("every night on each node, which keeps %d", inventory.DefaultBackupKeep)
	if b.command == "" {
		return nightly + "; none leaves the site without --backup-command"
	}
	return nightly + "; copied off the site by: " + b.command
}

// inventoryLines puts the backup key and the command's secrets into secretsDir, and returns the lines that declare backups.
// A second call returns the same.
func (b *backupSetup) inventoryLines(secretsDir string) (string, error) {
	secrets, err := b.storeSecrets(secretsDir)
	if err != nil {
		return "", err
	}
	recipient, err := ensureBackupKey(secretsDir)
	if err != nil {
		return "", err
	}
	lines := []string{
		"",
		"# Backups: unibusctl help backups. The time is in UTC.",
		"BACKUP_EVERY=24h",
		"BACKUP_AT=02:00",
		fmt.Sprintf("BACKUP_KEEP=%d", inventory.DefaultBackupKeep),
	}
	if b.command != "" {
		lines = append(lines, "BACKUP_COMMAND='"+b.command+"'")
	}
	if secrets != "" {
		lines = append(lines, "BACKUP_SECRETS="+secrets)
	}
	lines = append(lines, "# The public half of secrets/backup.key.", "BACKUP_RECIPIENTS="+recipient, "")
	return strings.Join(lines, "\n"), nil
}

// storeSecrets copies the command's secrets, and returns the value of BACKUP_SECRETS. It replaces none, which may be an only copy.
func (b *backupSetup) storeSecrets(secretsDir string) (string, error) {
	if err := b.check(); err != nil {
		return "", err
	}
	files, err := nodeconf.ReadOffsiteSecrets(b.secrets.Value())
	if err != nil || len(files) == 0 {
		return "", err
	}
	dir := filepath.Join(secretsDir, nodeconf.OffsiteDir)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}
	names := slices.Sorted(maps.Keys(files))
	for _, name := range names {
		path := filepath.Join(dir, name)
		stored, err := os.ReadFile(path)
		switch {
		case err != nil:
			err = term.WriteFile(path, files[name], 0o600, false)
		case !bytes.Equal(stored, files[name]):
			err = bus.E(bus.Conflict, "%s exists already, with other contents", path).WithHint("edit that file, or move it away")
		}
		if err != nil {
			return "", err
		}
	}
	return strings.Join(names, ","), nil
}

// ensureBackupKey makes the backup key unless it exists, and returns its recipient.
func ensureBackupKey(secretsDir string) (string, error) {
	path := filepath.Join(secretsDir, nodeconf.BackupKeyFile)
	if !term.Exists(path) {
		key, err := age.GenerateHybridIdentity()
		if err == nil {
			err = os.MkdirAll(secretsDir, 0o700)
		}
		if err == nil {
			err = term.WriteFile(path, []byte(key.String()+"\n"), 0o600, false)
		}
		if err != nil {
			return "", fmt.Errorf("make the backup key: %w", err)
		}
	}
	keys, err := readIdentities(path)
	if err != nil {
		return "", err
	}
	switch key := keys[0].(type) {
	case *age.HybridIdentity:
		return key.Recipient().String(), nil
	case *age.X25519Identity:
		return key.Recipient().String(), nil
	}
	return "", bus.E(bus.Invalid, "%s has a kind of key that backups cannot use", path)
}

func backupDeclareCommand(a *cmdutil.App) *cli.Command {
	var files clusterFiles
	var b backupSetup
	return &cli.Command{
		Name: "declare", Usage: "add nightly backups to the inventory, or set their off-site command",
		Description: "It makes secrets/backup.key unless that exists, writes the BACKUP_ lines, and applies them. The nodes then\n" +
			"make their first backups. For the schedule and the number to keep, edit those lines: unibusctl help backups.\n\n" +
			"   unibusctl backup declare --backup-secret r.conf --backup-command \\\n" +
			"      'rclone --config r.conf rcat site:$UNIBUS_BACKUP_NAME'",
		Flags:  append(b.flags(), files.flags()...),
		Action: func(c *cli.Context) error { return runBackupDeclare(c.Context, a, &files, &b) },
	}
}

func errNoBackupTimers() error {
	return bus.E(bus.Invalid, "a cluster on one machine has no timers for declared backups").
		WithHint("run unibusctl backup create regularly: unibusctl help backups")
}

func runBackupDeclare(ctx context.Context, a *cmdutil.App, files *clusterFiles, b *backupSetup) error {
	if err := b.check(); err != nil {
		return err
	}
	cluster, err := openCluster(a, files)
	if err != nil {
		return err
	}
	if _, isDeployed := cluster.(deployedCluster); !isDeployed {
		return errNoBackupTimers()
	}
	needsNewKeys := len(b.secrets.Value()) > 0
	err = cluster.Change(ctx, func(d *declare.Draft) error {
		needsNewKeys = needsNewKeys || !d.Before.Backup.IsDeclared()
		return b.editInventory(d.File, d.Before.Backup, files.Secrets)
	})
	if err != nil {
		return err
	}
	if needsNewKeys {
		warnRecoveryOutdated(a)
	}
	defer a.Infof("Next, to try them: unibusctl backup now")
	return a.PrintResult(map[string]bool{"declared": true}, "%s declares backups", files.Inventory)
}

// editInventory changes only what the flags name, or what a declaration lacks.
func (b *backupSetup) editInventory(file *inventory.File, before inventory.BackupSettings, secretsDir string) error {
	if before.IsOff { // the other lines may still be there, with a key that is not ours
		return bus.E(bus.Conflict, "%s has BACKUP_EVERY=never", file.Path).WithHint("remove that line, and repeat the command")
	}
	secrets, err := b.storeSecrets(secretsDir)
	if err == nil && b.command != "" {
		err = file.Set("BACKUP_COMMAND", b.command)
	}
	if err == nil && secrets != "" {
		err = file.Set("BACKUP_SECRETS", secrets)
	}
	if err != nil || before.IsDeclared() {
		return err
	}
	recipient, err := ensureBackupKey(secretsDir)
	if err != nil {
		return err
	}
	return file.Set("BACKUP_RECIPIENTS", recipient)
}
