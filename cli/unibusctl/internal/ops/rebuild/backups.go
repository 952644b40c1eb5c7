package rebuild

import (
	"context"
	"fmt"
	"maps"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/recovery"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/wording"
)

// This file finds the backups of a lost cluster, and decides whether the restored cluster can upload its own backups
// off-site.

// openBackups finds the lost cluster's backups, and opens and verifies those to restore from as r.Backup. It trusts the
// signers in the recovery file and those from --signer.
func (r *Restore) openBackups(ctx context.Context) error {
	trust := r.File.Trust()
	trust.Signers = append(trust.Signers, r.Signers...)
	localKeys, err := recovery.ReadKeys(r.Files.Secrets)
	if err != nil {
		return err
	}
	trust.Keys = append(trust.Keys, localKeys.BackupKeys()...)
	if len(trust.Keys) == 0 {
		return bus.E(bus.NotFound, "the recovery file has no backup key, so the backups can't be decrypted").
			WithHint("put backup.key into %s", r.Files.Secrets)
	}
	// The backup destination may have newer credentials, which the operator has put into the secrets directory. Those
	// replace the recovery file's.
	r.Secrets = maps.Clone(r.File.Secrets)
	r.Secrets.TakeOffsiteFrom(localKeys)

	r.Catalog = recovery.Catalog{Console: r.Console, Trust: trust, Named: r.BackupsPath}
	if err := r.listBackups(ctx); err != nil {
		return err
	}
	for _, name := range r.Ignored {
		r.Catalog.Ignore(name)
	}

	// If this resumes an interrupted restore, leave out the backups that the half-restored cluster has made since.
	r.Catalog.List = r.Progress.withoutOwnBackups(r.Catalog.List, r.Console.Now())

	r.Console.Infof("Verifying the backups.")
	choice, err := r.Catalog.ChooseForCluster(ctx, r.FullBackup)
	if err != nil {
		return err
	}
	r.Backup = choice
	return nil
}

// listBackups adds the available backups to r.Catalog: those in a local --backups directory, or else those at the
// backup destination, which is accessed through the new hosts.
func (r *Restore) listBackups(ctx context.Context) error {
	if r.Location.IsLocalDir() {
		return r.Catalog.AddDirectory(r.BackupsPath)
	}

	hosts, err := r.newHosts()
	if err != nil {
		return err
	}
	destination, err := r.Location.Open(r.File.Backups(), r.Secrets, hosts)
	switch {
	case err != nil:
		return err
	case destination == nil:
		return &clierr.UsageError{
			Problem: "--backups is missing, and the recovery file lists no place to look for backups",
			Next:    "add --backups with a directory or an rclone REMOTE:BUCKET. See: unibusctl help recover",
		}
	case len(hosts) == 0:
		return clierr.Usagef("no hosts were given: name the empty machines to restore onto, so that they can download the backups from %s; or use local "+
			"backups with --backups DIR", destination)
	}

	if listErrs := r.Catalog.Add(ctx, destination); len(listErrs) > 0 {
		return bus.E(bus.Unavailable, "%w", listErrs[0]).
			WithHint("check that the hosts have rclone installed or the backup directory mounted. For new credentials, add " +
				"--backup-secret rclone.conf. For another destination, use --backups")
	}
	return nil
}

// newHosts returns the hosts to restore onto. These are:
//   - the ssh logins on the command line (r.Logins), if there are any;
//   - otherwise, the hosts in the cluster directory's inventory, if it exists;
//   - otherwise, none.
//
// The recovery file has an inventory too, but it supplies only node names. Its hosts are the lost ones, which may now
// belong to someone else and must not be sent any secret.
func (r *Restore) newHosts() ([]*remote.Host, error) {
	// Load an inventory. The recovery file's is the fallback, and an error in it matters only if it is used.
	inv, err := inventory.Parse(inventory.FileName, r.File.Inventory)
	switch {
	case localfile.Exists(r.Files.Inventory): // the local inventory replaces it
		inv, err = inventory.Read(r.Files.Inventory)
	case len(r.Logins) == 0: // no local inventory and no logins, so there are no hosts to use
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	// Without logins, inv is the local inventory at this point, so its hosts are safe to use.
	if len(r.Logins) == 0 {
		return remote.Hosts(inv, r.Access)
	}

	// Keep the nodes' names, but give each node the next login from the command line.
	inv.Nodes = inv.Nodes[:min(len(inv.Nodes), len(r.Logins))]
	for i := range inv.Nodes {
		if !inventory.IsLogin(r.Logins[i]) {
			return nil, clierr.Usagef("argument %s is not an ssh login of the form [USER@]HOST", wording.Quote(r.Logins[i]))
		}
		inv.Nodes[i].SSH = r.Logins[i]
	}
	return remote.Hosts(inv, r.Access.WithExplicitLogin())
}

// adoptUploadCredentials adds the --backup-secret files to the restored cluster's secrets, but only if the backup came from
// the destination that the inventory configures. If it came from somewhere else, such as the target of a custom upload
// command, the credentials may allow more than the nodes should have.
func (r *Restore) adoptUploadCredentials() error {
	inv, err := inventory.Parse(r.Files.Inventory, r.InventoryText)
	if err != nil || string(inv.Backup.Place) != r.Backup.Full.Where { // Where is the location that the backup was read from
		return err
	}
	given, err := nodeconf.ReadOffsiteSecrets(r.BackupSecrets)
	r.Secrets.SetOffsite(given)
	return err
}

// withAllowedUploads returns the inventory text with off-site uploads turned off if the restored cluster must not or
// can't make them.
func (r *Restore) withAllowedUploads(text []byte) []byte {
	switch {
	case r.IsRehearsal():
		return recovery.WithoutOtherSite(text)
	case r.FilesOnly: // the operator can still add a missing credential
		return text
	}
	return r.withoutUnusableDestination(text)
}

// withoutUnusableDestination returns the inventory text with off-site uploads turned off if one of their credentials is
// missing, and remembers the removed settings. Only future backups need that credential, not the restore.
func (r *Restore) withoutUnusableDestination(text []byte) []byte {
	inv, err := inventory.Parse(r.Files.Inventory, text)
	if err != nil || len(r.Secrets.MissingOffsite(inv.Backup)) == 0 {
		return text
	}
	r.droppedBackupSettings = inv.Backup
	return recovery.WithoutOtherSite(text)
}

// DescribeDroppedDestination returns a warning that the restored cluster won't upload its backups off-site, with the
// command that fixes that. It returns "" unless uploads were turned off for lack of a credential.
func (r *Restore) DescribeDroppedDestination() string {
	dropped := r.droppedBackupSettings
	if !dropped.LeavesSite() || r.Cluster.Inventory.Backup.LeavesSite() {
		return ""
	}

	command := bus.Command("unibusctl backup declare --backup-place %s", string(dropped.Place))
	if dropped.Place == "" {
		command = bus.Command("unibusctl backup declare --backup-command %s", dropped.Command)
	}
	for _, name := range dropped.Secrets {
		command += bus.Command(" --backup-secret %s", name)
	}

	return fmt.Sprintf("new backups do NOT leave the site, because the recovery file lacks %s. When you have that: %s",
		strings.Join(r.Secrets.MissingOffsite(dropped), ", "), command)
}
