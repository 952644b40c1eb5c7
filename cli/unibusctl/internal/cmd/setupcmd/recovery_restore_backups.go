package setupcmd

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/recovery"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/wording"
)

// This file finds the backups of a lost cluster, and decides whether the restored cluster can upload its own backups
// off-site.

// openBackups finds the lost cluster's backups, and opens and verifies those to restore from as r.backup. It trusts the
// signers in the recovery file and those from --signer.
func (r *clusterRestore) openBackups(ctx context.Context) error {
	trust := r.file.Trust()
	trust.Signers = append(trust.Signers, r.signers...)
	localKeys, err := recovery.ReadKeys(r.files.Secrets)
	if err != nil {
		return err
	}
	trust.Keys = append(trust.Keys, localKeys.BackupKeys()...)
	if len(trust.Keys) == 0 {
		return bus.E(bus.NotFound, "the recovery file has no backup key, so the backups can't be decrypted").
			WithHint("put backup.key into %s", r.files.Secrets)
	}
	// The backup destination may have newer credentials, which the operator has put into the secrets directory. Those
	// replace the recovery file's.
	r.secrets = maps.Clone(r.file.Secrets)
	r.secrets.TakeOffsiteFrom(localKeys)

	r.catalog = recovery.Catalog{Console: &r.app.Console, Trust: trust, Named: r.location.Path}
	if err := r.listBackups(ctx); err != nil {
		return err
	}
	for _, name := range r.ignored {
		r.catalog.Ignore(name)
	}

	// If this resumes an interrupted restore, leave out the backups that the half-restored cluster has made since.
	r.catalog.List = r.progress.withoutOwnBackups(r.catalog.List, r.app.Now())

	r.app.Infof("Verifying the backups.")
	r.backup, err = r.catalog.ChooseForCluster(ctx, r.fullBackup)
	return err
}

// listBackups adds the available backups to r.catalog: those in a local --backups directory, or else those at the
// backup destination, which is accessed through the new hosts.
func (r *clusterRestore) listBackups(ctx context.Context) error {
	if r.location.IsLocalDir() {
		return r.catalog.AddDirectory(r.location.Path)
	}

	hosts, err := r.newHosts()
	if err != nil {
		return err
	}
	destination, err := r.location.Open(r.file.Backups(), r.secrets, hosts)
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

	if listErrs := r.catalog.Add(ctx, destination); len(listErrs) > 0 {
		return bus.E(bus.Unavailable, "%w", listErrs[0]).
			WithHint("check that the hosts have rclone installed or the backup directory mounted. For new credentials, add " +
				"--backup-secret rclone.conf. For another destination, use --backups")
	}
	return nil
}

// newHosts returns the hosts to restore onto. These are:
//   - the ssh logins on the command line (r.logins), if there are any;
//   - otherwise, the hosts in the cluster directory's inventory, if it exists;
//   - otherwise, none.
//
// The recovery file has an inventory too, but it supplies only node names. Its hosts are the lost ones, which may now
// belong to someone else and must not be sent any secret.
func (r *clusterRestore) newHosts() ([]*remote.Host, error) {
	// Load an inventory. The recovery file's is the fallback, and an error in it matters only if it is used.
	inv, err := inventory.Parse(inventory.FileName, r.file.Inventory)
	switch {
	case localfile.Exists(r.files.Inventory): // the local inventory replaces it
		inv, err = inventory.Read(r.files.Inventory)
	case len(r.logins) == 0: // no local inventory and no logins, so there are no hosts to use
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	// Without logins, inv is the local inventory at this point, so its hosts are safe to use.
	if len(r.logins) == 0 {
		return remote.Hosts(inv, r.access())
	}

	// Keep the nodes' names, but give each node the next login from the command line.
	inv.Nodes = inv.Nodes[:min(len(inv.Nodes), len(r.logins))]
	for i := range inv.Nodes {
		if !inventory.IsLogin(r.logins[i]) {
			return nil, clierr.Usagef("argument %s is not an ssh login of the form [USER@]HOST", wording.Quote(r.logins[i]))
		}
		inv.Nodes[i].SSH = r.logins[i]
	}
	return remote.Hosts(inv, r.access().WithExplicitLogin())
}

// adoptUploadCredentials adds the --backup-secret files to the restored cluster's secrets, but only if the backup came from
// the destination that the inventory configures. If it came from somewhere else, such as the target of a custom upload
// command, the credentials may allow more than the nodes should have.
func (r *clusterRestore) adoptUploadCredentials() error {
	inv, err := inventory.Parse(r.files.Inventory, r.inventoryText)
	if err != nil || string(inv.Backup.Place) != r.backup.Full.Where { // Where is the location that the backup was read from
		return err
	}
	given, err := nodeconf.ReadOffsiteSecrets(r.location.Secrets.Value())
	r.secrets.SetOffsite(given)
	return err
}

// withAllowedUploads returns the inventory text with off-site uploads turned off if the restored cluster must not or
// can't make them.
func (r *clusterRestore) withAllowedUploads(text []byte) []byte {
	switch {
	case r.isRehearsal():
		return recovery.WithoutOtherSite(text)
	case r.filesOnly: // the operator can still add a missing credential
		return text
	}
	return r.withoutUnusableDestination(text)
}

// withoutUnusableDestination returns the inventory text with off-site uploads turned off if one of their credentials is
// missing, and remembers the removed settings. Only future backups need that credential, not the restore.
func (r *clusterRestore) withoutUnusableDestination(text []byte) []byte {
	inv, err := inventory.Parse(r.files.Inventory, text)
	if err != nil || len(r.secrets.MissingOffsite(inv.Backup)) == 0 {
		return text
	}
	r.droppedBackupSettings = inv.Backup
	return recovery.WithoutOtherSite(text)
}

// describeDroppedDestination returns a warning that the restored cluster won't upload its backups off-site, with the
// command that fixes that. It returns "" unless uploads were turned off for lack of a credential.
func (r *clusterRestore) describeDroppedDestination() string {
	dropped := r.droppedBackupSettings
	if !dropped.LeavesSite() || r.cluster.Inventory.Backup.LeavesSite() {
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
		strings.Join(r.secrets.MissingOffsite(dropped), ", "), command)
}

// shownEarlier is the number of earlier backups that a plan names. `backup list` can't show them, because no cluster is
// left.
const shownEarlier = 3

// describeBackups returns the plan's lines about the backups: which ones supply the messages and the permissions, what
// will be lost, and which others the operator could choose instead.
func (r *clusterRestore) describeBackups() (details []string) {
	add := func(format string, args ...any) { details = append(details, fmt.Sprintf(format, args...)) }

	// The full backup supplies the messages. The users and permissions may come from a different backup.
	full, accessBackup := r.backup.Full, r.backup.Access
	add("messages of %s: %s", wording.FormatTime(&full.CreatedAt), full)
	add("it holds %s", cmp.Or(r.backup.SummarizeContents(), "NO messages or files; --backup FILE chooses another one"))
	add("it is %s old, and all later messages are lost", wording.FormatDuration(max(time.Second, r.app.Now().Sub(full.CreatedAt))))
	if missing := r.backup.Lacks(backup.Wanted{}); missing != "" {
		add("%s. Afterwards, unibusctl restore --account NAME --stream NAME finds a stream in an earlier backup", missing)
	}

	for _, newer := range r.backup.PassedOver {
		add("a NEWER backup is passed over: %s", newer)
		if newer.Err == nil {
			add("that one holds %s. To take it, and restore what it lacks afterwards, add: %s", newer.Holds, bus.Command("--backup %s", newer.Name))
		}
	}
	if names := r.catalog.FutureDated(); len(names) > 0 {
		add("dated in the FUTURE: %s. To restore the messages in one of them, add --backup NAME", wording.JoinFirst(names, shownEarlier, len(names)))
	}

	var earlier []string
	for _, c := range r.catalog.List {
		if c.Kind != recovery.State && c.Name != full.Name && c.CreatedAt.Before(full.CreatedAt) { // a state backup has no messages
			earlier = append(earlier, c.Name)
		}
	}
	if len(earlier) > 0 {
		add("earlier ones, for --backup: %s", wording.JoinFirst(earlier, shownEarlier, len(earlier)))
	}

	add("users and rights of %s: %s", wording.FormatTime(&accessBackup.CreatedAt), accessBackup)
	return details
}
