package backupcmd

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"filippo.io/age"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/wording"
)

func backupNowCommand(a *cmdutil.App) *cli.Command {
	var files cmdutil.ClusterFiles
	return &cli.Command{
		Name: "now", Usage: "run the scheduled backups now and verify them",
		Description: "Connects to each node over ssh and runs its scheduled backup immediately, including any off-site upload.\n" +
			"It also starts the node's backup timers if they have stopped.\n\n" +
			"If you upload backups off-site, each node also uploads a state backup, which contains the latest access\n" +
			"changes. The command waits for that upload, so run it after an urgent revocation.\n\n" +
			"The command checks that secrets/backup.key can decrypt each full backup. If nodes.env sets a destination in\n" +
			"BACKUP_PLACE, the uploaded copy is downloaded again and compared with the original.\n\n" +
			"If you interrupt the command, a backup that has started continues on its node.\n\n" +
			"   unibusctl backup now\n" +
			"   unibusctl backup now --node n1",
		Flags: append(files.Flags(), &cli.StringSliceFlag{Name: "node", Usage: "back up only on the node `NAME` (repeat)"}),
		Action: func(c *cli.Context) error {
			// This command needs a cluster on separate hosts. A local cluster has no scheduled backups.
			if err := files.Resolve(a, target.Deployed); errors.Is(err, target.ErrOneMachine) {
				return errNoBackupTimers()
			} else if err != nil {
				return err
			}
			files.Only = c.StringSlice("node")
			result, err := MakeVerifiedBackup(c.Context, a, files)
			if err != nil {
				return err
			}
			return a.PrintResult(result, "%s", result.Describe())
		},
	}
}

// verifiedBackups is the result of `backup now`.
type verifiedBackups struct {
	Backups  []verifiedBackup `json:"backups"`
	Offsite  bool             `json:"offsite"`
	ReadBack bool             `json:"read_back" doc:"True if the uploaded copies were downloaded again and compared with the originals."`
}

type verifiedBackup struct {
	Node      string `json:"node"`
	File      string `json:"file"`
	Bytes     int64  `json:"bytes"`
	Decrypted bool   `json:"decrypted" doc:"False if this host has no backup key, so the contents weren't checked."`
}

// Describe returns a one-line summary of the backups that were made, and of how far they were verified.
func (v verifiedBackups) Describe() string {
	if len(v.Backups) == 0 {
		return "made no full backup, because BACKUP_NODES names other nodes"
	}

	verb := "made"
	if v.Backups[0].Decrypted {
		verb = "made and verified"
	}
	names := cmdutil.JoinEach(v.Backups, func(b verifiedBackup) string { return b.Node })
	summary := fmt.Sprintf("%s a backup of %s on %s", verb, wording.FormatSize(v.Backups[0].Bytes), names)

	switch {
	case v.ReadBack:
		return fmt.Sprintf("%s; copied off the site, read back and compared", summary)
	case v.Offsite:
		return fmt.Sprintf("%s; your upload command succeeded, but nothing was read back from the "+
			"destination to verify the copy", summary)
	}
	return fmt.Sprintf("%s; it stays on the site", summary)
}

// MakeVerifiedBackup makes each node, or those in files.Only, run its scheduled backups and uploads immediately, and
// verifies the results. It continues after a node fails, because that is when a backup matters most, and returns the
// first error.
func MakeVerifiedBackup(ctx context.Context, a *cmdutil.App, files cmdutil.ClusterFiles) (verifiedBackups, error) {
	result := verifiedBackups{Backups: []verifiedBackup{}}
	inv, err := inventory.Read(files.Inventory)
	if err != nil {
		return result, err
	}
	if local.IsInventory(files.Inventory) {
		return result, errNoBackupTimers()
	}
	if !inv.Backup.IsDeclared() {
		return result, bus.E(bus.Invalid, "no backups are scheduled in %s. Set up scheduled backups before using this command",
			inv.Path).WithHint("unibusctl backup declare")
	}
	for _, name := range files.Only {
		if _, err := inv.Node(name); err != nil {
			return result, err
		}
	}

	hosts, err := remote.Hosts(inv, remote.Access{SSHConfig: files.SSHConfig})
	if err != nil {
		return result, err
	}
	keys, err := readBackupKeys(files.Secrets)
	if err != nil {
		return result, err
	}
	if keys == nil {
		a.WarnAlways("directory %s has no backup.key, so this command can't check that you can decrypt the backups", files.Secrets)
	}

	result.Offsite = inv.Backup.LeavesSite()
	result.ReadBack = inv.Backup.Place != "" // a copy at a configured destination is downloaded again and compared
	var firstErr error
	for _, h := range hosts {
		if len(files.Only) > 0 && !slices.Contains(files.Only, h.Name) {
			continue
		}
		switch err := result.backUpNode(ctx, a, h, inv, files.Secrets, keys); {
		case ctx.Err() != nil:
			return result, ctx.Err()
		case firstErr == nil:
			firstErr = err
		case err != nil: // only the first error is returned, so print the later ones
			a.WarnAlways("%v", err)
		}
	}
	return result, firstErr
}

// backUpNode runs one node's backups now. If the node keeps full backups, it makes one, verifies it with keys (if there
// are any) and appends it to v. If backups are uploaded off-site, the node then also uploads a state backup, which has
// the latest access changes.
func (v *verifiedBackups) backUpNode(ctx context.Context, a *cmdutil.App, h *remote.Host, inv *inventory.Inventory, secretsDir string, keys []age.Identity) error {
	if err := nodeconf.CheckBackupsApplied(ctx, h, inv, secretsDir); err != nil {
		return err
	}

	if inv.Backup.KeptOn(h.Name) > 0 { // the number of full backups that this node keeps
		a.Infof("%s: making a backup", h.Name)
		if err := h.RunBackupJob(longwork.WithLog(ctx, a.Infof), remote.BackupJobFullNow); err != nil {
			return err
		}

		verified, err := verifyNewestBackup(ctx, h, secretsDir, keys)
		if err != nil {
			return fmt.Errorf("cannot verify the backup on node %s: %w", h.Name, err)
		}
		v.Backups = append(v.Backups, verified)
	}

	if !v.Offsite {
		return nil
	}
	return h.RunBackupJob(ctx, remote.BackupJobStateNow)
}

// verifyNewestBackup finds the newest backup on a node, and tests decrypting it if there are keys.
func verifyNewestBackup(ctx context.Context, h *remote.Host, secretsDir string, keys []age.Identity) (verifiedBackup, error) {
	stored, err := h.NewestBackup(ctx)
	if err != nil {
		return verifiedBackup{}, err
	}

	canDecrypt := keys != nil
	if canDecrypt {
		if err := verifyStoredBackup(ctx, stored, secretsDir, keys); err != nil {
			return verifiedBackup{}, err
		}
	}
	return verifiedBackup{h.Name, stored.Path, stored.Size, canDecrypt}, nil
}

// readBackupKeys returns the age private keys in all backup*.key files in secretsDir. There can be several, because a
// replaced key is kept for the older backups.
func readBackupKeys(secretsDir string) (all []age.Identity, err error) {
	names, _ := fs.Glob(os.DirFS(secretsDir), "backup*.key") // the pattern is valid
	for _, name := range names {
		keys, err := ReadIdentities(filepath.Join(secretsDir, name))
		if err != nil {
			return nil, err
		}
		all = append(all, keys...)
	}
	return all, nil
}

// verifyStoredBackup checks a backup that is stored on a node, using the first bytes that were fetched from it. If
// those are the whole file, it is fully verified. Otherwise it only checks that keys can decrypt it; the node has
// checked its signature.
func verifyStoredBackup(ctx context.Context, stored remote.StoredBackup, secretsDir string, keys []age.Identity) error {
	if stored.Size > int64(len(stored.Head)) {
		return backup.CheckDecryptable(stored.Path, stored.Head, keys)
	}

	// The nodes sign their backups with the membership service's key.
	signer, err := audit.SeedSigner(filepath.Join(secretsDir, "membership-ctrl.nk")).PublicKey()
	if err != nil {
		return err
	}

	// Backups can only be opened as files.
	fetched, err := os.CreateTemp("", "unibus-*.backup")
	if err != nil {
		return err
	}
	defer os.Remove(fetched.Name()) //nolint:errcheck // it is encrypted
	_, err = fetched.Write(stored.Head)
	if err := errors.Join(err, fetched.Close()); err != nil {
		return err
	}

	f, err := backup.Open(ctx, fetched.Name(), signer)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = backup.Verify(ctx, stored.Path, f, keys)
	return err
}
