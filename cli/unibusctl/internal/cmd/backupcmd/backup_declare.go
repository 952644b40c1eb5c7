package backupcmd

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
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/clustercmd"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/inventoryedit"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/offsite"
	"unibus.internal/cli/unibusctl/internal/ops/recovery"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// BackupSetup holds the flags that turn on scheduled backups, in a new or existing inventory.
type BackupSetup struct {
	Destination offsite.Destination
	Command     string          // shell command that uploads a backup; an alternative to destination
	Secrets     cli.StringSlice // credential files that the upload needs
}

// Flags returns the flags that configure off-site uploads of backups.
func (b *BackupSetup) Flags() []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{
			Name: "backup-place", Usage: "upload backups to `PLACE`: an rclone REMOTE:BUCKET, or an off-site directory mounted on every node",
			Action: cmdutil.ParseInto(&b.Destination, parseDestination),
		},
		&cli.StringFlag{
			Name:  "backup-command",
			Usage: "upload backups with your own shell `COMMAND` instead; it must store its stdin as $UNIBUS_BACKUP_NAME", Destination: &b.Command,
		},
		&cli.StringSliceFlag{
			Name: "backup-secret", TakesFile: true,
			Usage: "credentials `FILE` needed to upload backups, such as rclone.conf (repeat)", Destination: &b.Secrets,
		},
	}
}

func parseDestination(text string) (offsite.Destination, error) {
	p, err := offsite.Parse(text)
	if err != nil {
		return "", &clierr.UsageError{Problem: err.Error(), Next: "unibusctl help backups"}
	}
	return p, nil
}

func (b *BackupSetup) UploadsOffsite() bool { return b.Destination != "" || b.Command != "" }

// Check validates the backup flags, and checks that the credential files can be read. It writes nothing.
func (b *BackupSetup) Check() error {
	switch {
	case !b.UploadsOffsite() && len(b.Secrets.Value()) > 0:
		return clierr.Usagef("--backup-secret needs --backup-command or --backup-place, because the secret is only used to upload backups")
	case b.Destination != "" && b.Command != "":
		return clierr.Usagef("set either --backup-place or --backup-command, but not both")
	case inventory.HasURLPassword(b.Command):
		return clierr.Usagef("the backup command has a password in a URL. The command is saved in nodes.env, so the password could end " +
			"up in Git. Put the password in a file, and pass that file with --backup-secret")
	case b.Command != "":
		if err := inventory.CheckBackupCommand(b.Command); err != nil {
			return clierr.Usagef("%v", err)
		}
	}

	_, err := nodeconf.ReadOffsiteSecrets(b.Secrets.Value())
	return err
}

// applyTo returns settings updated with the destination, upload command and credential files from the flags. The
// existing credentials are kept, unless the flags name others or the destination is a directory, which needs none.
func (b *BackupSetup) applyTo(settings inventory.BackupSettings) inventory.BackupSettings {
	if b.UploadsOffsite() {
		settings.Place = b.Destination
		settings.Command = b.Command
	}

	if len(b.Secrets.Value()) > 0 || b.Destination.IsDirectory() {
		settings.Secrets = nil
	}
	for _, file := range b.Secrets.Value() {
		settings.Secrets = append(settings.Secrets, filepath.Base(file))
	}
	slices.Sort(settings.Secrets)
	return settings
}

// OpenDestination returns the backup destination that inv will have once the flags are applied, or nil if there is
// none. Credentials from --backup-secret are read from their original paths, so that they can be tested before they are
// stored.
func (b *BackupSetup) OpenDestination(inv *inventory.Inventory, files cmdutil.ClusterFiles) (*remote.Site, error) {
	settings := b.applyTo(inv.Backup)
	if settings.Place == "" {
		return nil, nil
	}

	hosts, err := remote.Hosts(inv, remote.Access{SSHConfig: files.SSHConfig})
	if err != nil {
		return nil, err
	}

	paths := b.Secrets.Value()
	if len(paths) == 0 {
		paths = nodeconf.OffsitePaths(files.Secrets, settings.Secrets)
	}
	secrets, err := nodeconf.ReadOffsiteSecrets(paths)
	if err != nil {
		return nil, err
	}
	return newDestination(settings.Place, secrets, hosts)
}

// newDestination returns a backup destination that is accessed from hosts. It checks that an rclone remote has a
// configuration.
func newDestination(destination offsite.Destination, secrets map[string][]byte, hosts []*remote.Host) (*remote.Site, error) {
	if destination.IsRemote() && secrets[offsite.RcloneConfig] == nil {
		return nil, clierr.Usagef("backup destination %s is an rclone remote: define the remote in a file named %s, and add "+
			"--backup-secret %[2]s", destination, offsite.RcloneConfig)
	}
	return &remote.Site{Place: destination, Secrets: secrets, Hosts: hosts}, nil
}

// Describe returns a line for the plan of a new cluster.
func (b *BackupSetup) Describe() string {
	daily := fmt.Sprintf("once a day on each node, spread over the day; each keeps %d", inventory.DefaultBackupKeep)
	switch {
	case b.Destination != "":
		return daily + "; copied off the site to " + string(b.Destination)
	case b.Command != "":
		return daily + "; copied off the site by: " + b.Command
	}
	return daily + "; none leaves the site without --backup-place"
}

// StoreKeysAndFormatSettings stores the backup key and the upload credentials in secretsDir, and returns the inventory lines that
// schedule backups. It is safe to repeat, and returns the same lines again.
func (b *BackupSetup) StoreKeysAndFormatSettings(secretsDir string) (string, error) {
	secrets, err := b.StoreSecrets(secretsDir)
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
		"BACKUP_SPREAD=yes",
		fmt.Sprintf("BACKUP_KEEP=%d", inventory.DefaultBackupKeep),
	}
	if b.Destination != "" {
		lines = append(lines, `BACKUP_PLACE="`+string(b.Destination)+`"`)
	}
	if b.Command != "" {
		lines = append(lines, "BACKUP_COMMAND='"+b.Command+"'")
	}
	if secrets != "" {
		lines = append(lines, "BACKUP_SECRETS="+secrets)
	}

	lines = append(lines, "# The public half of secrets/backup.key.", "BACKUP_RECIPIENTS="+recipient, "")
	return strings.Join(lines, "\n"), nil
}

// StoreSecrets copies the --backup-secret files into secretsDir, and returns their names as the value for
// BACKUP_SECRETS. It fails rather than overwrite a different file, which may be the only copy of a credential.
func (b *BackupSetup) StoreSecrets(secretsDir string) (string, error) {
	if err := b.Check(); err != nil {
		return "", err
	}
	files, err := nodeconf.ReadOffsiteSecrets(b.Secrets.Value())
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
		stored, err := userfile.ReadFile(path, userfile.MaxFileSize)
		switch {
		case err != nil: // not stored yet
			err = localfile.Create(path, files[name], 0o600)
		case !bytes.Equal(stored, files[name]):
			err = bus.E(bus.Conflict, "cannot save the backup credentials: file %s already exists "+
				"with different contents", path).WithHint("edit the existing file, or move it elsewhere and run the command again")
		}
		if err != nil {
			return "", err
		}
	}
	return strings.Join(names, ","), nil
}

// ensureBackupKey generates the backup key in secretsDir unless it exists, and returns its age public key (the
// recipient).
func ensureBackupKey(secretsDir string) (string, error) {
	path := filepath.Join(secretsDir, nodeconf.BackupKeyFile)
	if !localfile.Exists(path) {
		if err := createBackupKey(path); err != nil {
			return "", fmt.Errorf("cannot create the backup key: %w", err)
		}
	}

	keys, err := ReadIdentities(path)
	if err != nil {
		return "", err
	}
	switch key := keys[0].(type) {
	case *age.HybridIdentity:
		return key.Recipient().String(), nil
	case *age.X25519Identity:
		return key.Recipient().String(), nil
	}
	return "", bus.E(bus.Invalid, "key file %s contains a type of age key that isn't supported for backups", path)
}

func createBackupKey(path string) error {
	key, err := age.GenerateHybridIdentity()
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return localfile.Create(path, []byte(key.String()+"\n"), 0o600)
}

func backupDeclareCommand(a *cmdutil.App) *cli.Command {
	var files cmdutil.ClusterFiles
	var b BackupSetup
	return &cli.Command{
		Name: "declare", Usage: "schedule daily backups, or change their destination",
		Description: "Turns on daily backups. The command generates the backup key (secrets/backup.key) if there isn't one,\n" +
			"adds BACKUP_ settings to nodes.env and applies them. The nodes then take their first backups, and\n" +
			"from then on take turns through the day.\n\n" +
			"To upload backups off-site, add --backup-place. The destination is tested from every node first.\n\n" +
			"To change the schedule or the number of backups to keep, edit the BACKUP_ settings. See\n" +
			"`unibusctl help backups`.\n\n" +
			"   unibusctl backup declare --backup-place offsite:unibus --backup-secret rclone.conf\n" +
			"   unibusctl backup declare --backup-place /mnt/backups",
		Flags:  append(b.Flags(), files.Flags()...),
		Action: func(c *cli.Context) error { return runBackupDeclare(c.Context, a, &files, &b) },
	}
}

func errNoBackupTimers() error {
	return bus.E(bus.Invalid, "a cluster on one machine doesn't support scheduled backups").WithHint(local.BackupAdvice)
}

// runBackupDeclare implements `backup declare`. It tests the backup destination, adds the backup settings to the
// inventory, and applies them to the nodes.
func runBackupDeclare(ctx context.Context, a *cmdutil.App, files *cmdutil.ClusterFiles, setup *BackupSetup) error {
	if err := setup.Check(); err != nil {
		return err
	}
	cluster, err := clustercmd.OpenCluster(a, files)
	if err != nil {
		return err
	}
	if _, isDeployed := cluster.(clustercmd.DeployedCluster); !isDeployed {
		return errNoBackupTimers()
	}

	// The recovery file holds the backup key, the destination and its credentials, so changing any of them makes it
	// outdated.
	isRecoveryOutdated := len(setup.Secrets.Value()) > 0
	err = cluster.Change(ctx, func(d *inventoryedit.Draft) error {
		before := d.Before.Backup
		if before.IsOff { // the remaining BACKUP_ lines may name someone else's key
			return bus.E(bus.Conflict, "backups are turned off, because %s has BACKUP_EVERY=never", d.File.Path).
				WithHint("remove the BACKUP_EVERY=never line, and run the command again")
		}
		isRecoveryOutdated = isRecoveryOutdated || !before.IsDeclared() || setup.applyTo(before).Place != before.Place
		if err := setup.testDestinationAndSaveSecrets(ctx, a, d.Before, files); err != nil {
			return err
		}
		return setup.editInventory(d.File, before, files.Secrets)
	})
	if err != nil {
		return err
	}

	if isRecoveryOutdated {
		cmdutil.WarnRecoveryOutdated(a)
	}
	if setup.Command != "" {
		a.Infof(unverifiedUploadNote)
	}
	defer a.Infof("Next, take a backup to test the setup: unibusctl backup now")
	return a.PrintResult(map[string]bool{"declared": true}, "%s declares backups", files.Inventory)
}

const unverifiedUploadNote = "Nothing is read back from the backup destination to verify uploads. unibus only checks that your upload command succeeds."

// testDestinationAndSaveSecrets tests the --backup-place destination from each node, if that flag was given. If the
// test passes, the credentials that were used replace the stored ones.
func (b *BackupSetup) testDestinationAndSaveSecrets(ctx context.Context, a *cmdutil.App, inv *inventory.Inventory, files *cmdutil.ClusterFiles) error {
	if b.Destination == "" {
		return nil
	}
	destination, err := b.OpenDestination(inv, *files)
	if err != nil {
		return err
	}

	a.PrintHeading()
	if err := destination.Try(ctx, &a.Console); err != nil {
		return err
	}
	files.IsDestinationTested = true

	secrets := recovery.Keys{}
	secrets.SetOffsite(destination.Secrets)
	_, err = cmdutil.PreserveKeys(a, files.Secrets, func() error { return secrets.Install(files.Secrets) })
	return err
}

// editInventory stores the upload credentials and updates the backup settings in file. It changes only the settings
// that the flags specify. If backups weren't scheduled before, it also creates the backup key and turns them on.
func (b *BackupSetup) editInventory(file *inventory.File, before inventory.BackupSettings, secretsDir string) error {
	if _, err := b.StoreSecrets(secretsDir); err != nil {
		return err
	}
	if b.UploadsOffsite() {
		if err := file.SetOtherSite(b.applyTo(before)); err != nil { // the off-site destination, upload command and credentials
			return err
		}
	}
	if before.IsDeclared() {
		return nil
	}

	recipient, err := ensureBackupKey(secretsDir)
	if err != nil {
		return err
	}

	// Spread the nodes' backups over the day. Setting the recipient, the backup key's public half, is what turns
	// backups on.
	if err := file.Set("BACKUP_SPREAD", "yes"); err != nil {
		return err
	}
	return file.Set("BACKUP_RECIPIENTS", recipient)
}
