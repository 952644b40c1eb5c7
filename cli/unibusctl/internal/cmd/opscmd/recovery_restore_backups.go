package opscmd

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/recovery"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

// This file finds the backups of a lost cluster, and decides whether the restored one can send its own to the other site.

func (r *clusterRestore) openBackups(ctx context.Context) error {
	trust := r.file.Trust()
	trust.Signers = append(trust.Signers, r.signers...)
	present, err := recovery.ReadKeys(r.files.Secrets)
	if err != nil {
		return err
	}
	if trust.Keys = append(trust.Keys, present.BackupKeys()...); len(trust.Keys) == 0 {
		return bus.E(bus.NotFound, "the recovery file has no backup key, so the backups can't be decrypted").
			WithHint("put backup.key into %s", r.files.Secrets)
	}
	// The other site may have new credentials by now, which the operator has put here.
	r.secrets = maps.Clone(r.file.Secrets)
	r.secrets.TakeOffsiteFrom(present)
	r.catalog = recovery.Catalog{Console: &r.app.Console, Trust: trust, Named: r.site.path}
	if err := r.listBackups(ctx); err != nil {
		return err
	}
	for _, name := range r.ignored {
		r.catalog.Ignore(name)
	}
	r.catalog.List = r.progress.withoutOwnBackups(r.catalog.List, r.app.Now())
	r.app.Infof("Verifying the backups.")
	r.backup, err = r.catalog.ChooseForCluster(ctx, r.fullBackup)
	return err
}

func (r *clusterRestore) listBackups(ctx context.Context) error {
	if r.site.isLocalDir() {
		return r.catalog.AddDirectory(r.site.path)
	}
	hosts, err := r.namedMachines()
	if err != nil {
		return err
	}
	site, err := r.site.open(r.file.Backups(), r.secrets, hosts)
	switch {
	case err != nil:
		return err
	case site == nil:
		return &term.UsageError{
			Problem: "--backups is missing, and the recovery file lists no place to look for backups",
			Next:    "add --backups with a directory or an rclone REMOTE:BUCKET. See: unibusctl help recover",
		}
	case len(hosts) == 0:
		return term.Usagef("no hosts were given: name the empty machines to restore onto, so that they can download the backups from %s; or use local "+
			"backups with --backups DIR", site)
	}
	if unlisted := r.catalog.Add(ctx, site); len(unlisted) > 0 {
		return bus.E(bus.Unavailable, "%w", unlisted[0]).
			WithHint("check that the hosts have rclone installed or the backup directory mounted. For new credentials, add " +
				"--backup-secret rclone.conf. For another destination, use --backups")
	}
	return nil
}

// namedMachines returns the machines of the command line, or else of the directory's inventory. The lost ones, which the recovery
// file names, may be somebody else's by now, and get no secret.
func (r *clusterRestore) namedMachines() ([]*remote.Host, error) {
	inv, err := inventory.Parse(inventory.FileName, r.file.Inventory)
	switch {
	case term.Exists(r.files.Inventory):
		inv, err = inventory.Read(r.files.Inventory)
	case len(r.logins) == 0:
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	if len(r.logins) == 0 {
		return remote.Hosts(inv, r.access())
	}
	inv.Nodes = inv.Nodes[:min(len(inv.Nodes), len(r.logins))]
	for i := range inv.Nodes {
		if !inventory.IsLogin(r.logins[i]) {
			return nil, term.Usagef("argument %s is not an ssh login of the form [USER@]HOST", term.Quote(r.logins[i]))
		}
		inv.Nodes[i].SSH = r.logins[i]
	}
	return remote.Hosts(inv, r.access().Typed())
}

// adoptGivenSecrets keeps the files of --backup-secret if they are for the declared place. Those with which the operator reads
// what a command has written may allow more than the nodes are to have.
func (r *clusterRestore) adoptGivenSecrets() error {
	inv, err := inventory.Parse(r.files.Inventory, r.inventoryText)
	if err != nil || string(inv.Backup.Place) != r.backup.Full.Where {
		return err
	}
	given, err := nodeconf.ReadOffsiteSecrets(r.site.secrets.Value())
	r.secrets.SetOffsite(given)
	return err
}

// withoutUnusableSite takes the other site out of an inventory if one of its secrets is missing. Only later backups need that.
func (r *clusterRestore) withoutUnusableSite(text []byte) []byte {
	inv, err := inventory.Parse(r.files.Inventory, text)
	if err != nil || len(r.secrets.MissingOffsite(inv.Backup)) == 0 {
		return text
	}
	r.droppedSite = inv.Backup
	return recovery.WithoutOtherSite(text)
}

func (r *clusterRestore) describeDroppedSite() string {
	dropped := r.droppedSite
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

// shownEarlier is the number of earlier backups that a plan names. No cluster is left for backup list.
const shownEarlier = 3

func (r *clusterRestore) describeBackups() (details []string) {
	add := func(format string, args ...any) { details = append(details, fmt.Sprintf(format, args...)) }
	full, access := r.backup.Full, r.backup.Access
	add("messages of %s: %s", term.FormatTime(&full.CreatedAt), full)
	add("it holds %s", cmp.Or(r.backup.SummarizeContents(), "NO messages or files; --backup FILE chooses another one"))
	add("it is %s old, and all later messages are lost", term.FormatDuration(max(time.Second, r.app.Now().Sub(full.CreatedAt))))
	if lacks := r.backup.Lacks(backup.Wanted{}); lacks != "" {
		add("%s. Afterwards, unibusctl restore --account NAME --stream NAME finds a stream in an earlier backup", lacks)
	}
	for _, newer := range r.backup.PassedOver {
		add("a NEWER backup is passed over: %s", newer)
		if newer.Err == nil {
			add("that one holds %s. To take it, and restore what it lacks afterwards, add: %s", newer.Holds, bus.Command("--backup %s", newer.Name))
		}
	}
	if names := r.catalog.FutureDated(); len(names) > 0 {
		add("dated in the FUTURE: %s. To restore the messages in one of them, add --backup NAME", term.JoinFirst(names, shownEarlier, len(names)))
	}
	var earlier []string
	for _, c := range r.catalog.List {
		if c.Kind != recovery.State && c.Name != full.Name && c.CreatedAt.Before(full.CreatedAt) {
			earlier = append(earlier, c.Name)
		}
	}
	if len(earlier) > 0 {
		add("earlier ones, for --backup: %s", term.JoinFirst(earlier, shownEarlier, len(earlier)))
	}
	add("users and rights of %s: %s", term.FormatTime(&access.CreatedAt), access)
	return details
}
