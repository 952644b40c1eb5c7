package setupcmd

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/backupcmd"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/install"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/recovery"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// clusterRestore is one run of recovery restore. This file decides what it does, and recovery_restore_steps.go does it.
type clusterRestore struct {
	newOperator
	logins       []string
	location     backupcmd.BackupLocation
	ignored      []string
	fullBackup   string
	signers      []string
	options      backup.Options
	oldCluster   oldCluster
	filesOnly    bool
	ownInventory bool
	skipsChecks  bool

	progress              restoreProgress
	catalog               recovery.Catalog
	backup                recovery.Choice
	secrets               recovery.Keys            // the recovery file's keys, plus any upload credentials that the operator has added
	droppedBackupSettings inventory.BackupSettings // set if off-site uploads were turned off because a credential is missing
	inventoryText         []byte
	settingsText          []byte
	cluster               *install.Cluster
	report                *backup.Report // nil if an earlier run has restored the data
}

func recoveryRestoreCommand(a *cmdutil.App) *cli.Command {
	r := &clusterRestore{app: a}
	r.options.Contents = backup.Contents{Messages: true, Files: true}
	return &cli.Command{
		Name: "restore", ArgsUsage: "FILE [HOST...]", Usage: "rebuild a lost cluster on new hosts from backups",
		Description: "Rebuilds a cluster from its backups after all nodes were lost. FILE is your recovery file (the encrypted\n" +
			"copy of the cluster's keys), and each HOST is the ssh login of an empty host. The addresses can differ\n" +
			"from the old ones.\n\n" +
			"The new hosts download the backups from the cluster's backup destination (BACKUP_PLACE). Messages come\n" +
			"from the newest complete backup. Users, permissions and nodes.env come from the newest backup of any\n" +
			"kind.\n\n" +
			"No backup can show who lost access after it was uploaded. Preview the restore with --dry-run to see that\n" +
			"time, and then name those users with --revoked USER, or pass --revoked none.\n\n" +
			"Pass --old-cluster lost to replace the old cluster, and continue its backup uploads. To rehearse a\n" +
			"recovery on spare hosts, pass --old-cluster running. The restored cluster then uploads no backups.\n\n" +
			"After you confirm the plan, the command installs the nodes, restores the data, makes you an admin, tests\n" +
			"the cluster and takes a new backup. If it is interrupted, run it again.\n\n" +
			"   unibusctl recovery restore recovery.age root@bus1 root@bus2 root@bus3 --handle alice --revoked none --old-cluster lost",
		Flags: slices.Concat(r.location.Flags(), []cli.Flag{
			&cli.StringFlag{
				Name: "backup", TakesFile: true,
				Usage:       "restore messages from this backup `FILE` or backup name instead of the newest",
				Destination: &r.fullBackup,
			},
			backupcmd.IgnoreBackupFlag(&r.ignored),
			&cli.StringSliceFlag{
				Name: "signer", Usage: "also accept backups signed by the cluster's old public key `U...` (repeat)",
				Action: cmdutil.ParseIntoList(&r.signers, cmdutil.ParseString),
			},
			cmdutil.RevokedFlag(&r.options.Statement),
			oldClusterFlag(&r.oldCluster),
			cmdutil.ReviveTokensFlag(&r.options.ReviveTokens),
			&cli.BoolFlag{
				Name: "files-only", Usage: "only write the keys and nodes.env, so that you can edit nodes.env first", Destination: &r.filesOnly,
			},
			&cli.BoolFlag{
				Name: "own-inventory", Usage: "use this directory's nodes.env even if it differs from the one in the backup", Destination: &r.ownInventory,
			},
			&cli.BoolFlag{
				Name: "skip-checks", Usage: "skip the operating system, clock, memory, disk and port checks on new hosts", Destination: &r.skipsChecks,
			},
			backupcmd.SkipAccountFlag(&r.options.Accounts),
			backupcmd.MergeFlag(&r.options.Merge),
			backupcmd.ReplaceEmptyFlag(&r.options.Accounts),
		}, r.flags(), r.files.ProgramFlags()),
		Before: cmdutil.ParseArgs(cmdutil.StringArg(&r.source.path), cmdutil.AppendArg(&r.logins, cmdutil.ParseString)),
		Action: func(c *cli.Context) error { return r.run(c.Context) },
	}
}

// run carries out `recovery restore`: it opens the recovery file and the newest backups, checks the new hosts, shows
// the plan, and after confirmation rebuilds the cluster. With --files-only it just writes the cluster directory.
func (r *clusterRestore) run(ctx context.Context) error {
	a := r.app

	// If confirmation is impossible, fail now rather than after reading gigabytes.
	if !r.dryRun && !a.CanConfirm() {
		return a.Confirm("restore the cluster?") // returns the error that asks for --yes
	}
	if err := r.open(); err != nil {
		return err
	}
	// Anyone who had root on a node could have signed a backup, so the hosts that a backup lists must not decide who
	// gets the keys.
	if len(r.logins) == 0 && !r.filesOnly && !localfile.Exists(r.files.Inventory) {
		return clierr.Usagef("no hosts were given: name the empty machines to restore onto, with one USER@HOST argument for each node")
	}
	if !r.options.IsGiven && !r.dryRun && !r.filesOnly {
		return &clierr.UsageError{
			Problem: "--revoked is missing: access that was removed after the lost cluster's last upload would work again",
			Next:    "to see the time of that upload, add --dry-run. Then " + backup.StatementHint,
		}
	}
	if err := r.loadProgress(); err != nil {
		return err
	}
	if err := r.checkOldCluster(); err != nil {
		return err
	}
	if err := r.checkNoConflictingKeys(); err != nil {
		return err
	}

	defer r.catalog.Close()
	if err := r.openBackups(ctx); err != nil {
		return err
	}
	defer r.backup.Close()
	if err := r.backup.CheckUsersExist(r.options.Revoked); err != nil {
		return err
	}

	if err := r.chooseInventory(); err != nil {
		return err
	}
	if err := r.prepareHosts(ctx); err != nil {
		return err
	}

	a.Heading = r.cluster.Inventory.Heading()
	summary, details := r.describePlan()
	if r.dryRun {
		return a.PrintPlan(summary, details...)
	}
	if !r.filesOnly {
		return r.cluster.Run(ctx, func() { r.printPlan(summary, details) }, summary+"?", r.runSteps)
	}
	if err := r.confirm(summary, details); err != nil {
		return err
	}
	return r.writeFilesOnly()
}

// checkNoConflictingKeys returns an error if the cluster directory has keys that differ from the recovery file's. They
// may be another cluster's, or newer, and no node is left to say which keys are current.
func (r *clusterRestore) checkNoConflictingKeys() error {
	for dir, keys := range map[string]recovery.Keys{r.files.Secrets: r.file.Secrets, r.files.PKI: r.file.CAs} {
		existing, err := recovery.ReadKeys(dir)
		if err != nil {
			return err
		}
		if names := keys.Conflicts(existing); len(names) > 0 {
			return bus.E(bus.Conflict, "cannot restore into directory %s, because these keys in it don't match the "+
				"recovery file: %s", dir, strings.Join(names, ", ")).
				WithHint("choose another --dir. If this directory's keys are newer, first save them in a new recovery file: " +
					"unibusctl recovery create --out FILE")
		}
	}
	return nil
}

// chooseInventory chooses the restored cluster's nodes.env and nats.conf, and stores them in r.inventoryText and
// r.settingsText. It prefers the files in the cluster directory, and otherwise uses the backed-up ones.
//
// Local files that differ from the backed-up ones may be older, and could bring back access that has been removed. So
// they are rejected unless --own-inventory is set.
func (r *clusterRestore) chooseInventory() (err error) {
	// Get the backed-up files. If the backup has none, use the copies in the recovery file (r.file).
	backedUp := r.backup.Applied()
	if backedUp == nil {
		r.app.WarnAlways("the backups hold no inventory (nodes.env), so the restore uses a saved copy, which may be outdated. Check that it lists " +
			"your latest accounts and shares.")
		backedUp = map[string][]byte{inventory.FileName: r.file.Inventory, recovery.SettingsName: r.file.Settings}
	}

	// Start with the backed-up files, and let local files override them.
	r.inventoryText = backedUp[inventory.FileName]
	r.settingsText = backedUp[recovery.SettingsName]
	if localfile.Exists(r.files.Inventory) {
		if r.inventoryText, err = userfile.ReadText(r.files.Inventory); err != nil {
			return err
		}
		r.settingsText = nil // a local inventory doesn't get the backup's nats.conf
	}
	if localfile.Exists(r.settingsPath()) {
		if r.settingsText, err = userfile.ReadText(r.settingsPath()); err != nil {
			return err
		}
	}

	backedUpInventory := backedUp[inventory.FileName]

	// Add the credentials for off-site backup uploads that were given with --backup-secret.
	if err := r.adoptUploadCredentials(); err != nil {
		return err
	}

	// Edit the backed-up inventory as well as the chosen one, so that turning uploads off doesn't count as a difference below.
	backedUpInventory = r.withAllowedUploads(backedUpInventory)
	r.inventoryText = r.withAllowedUploads(r.inventoryText)

	// Compare the chosen files with the backed-up ones.
	changedLines := r.changesSince(backedUpInventory, backedUp[recovery.SettingsName])
	if len(changedLines) == 0 || r.ownInventory {
		return nil
	}
	for _, line := range changedLines {
		r.app.Infof("%s", line)
	}
	return bus.E(bus.Conflict, "the settings in this directory (marked + above) differ from those that the cluster last had (marked -)").
		WithHint("choose an empty --dir to use the backed-up files, or add --own-inventory to keep your changes")
}

// changesSince returns the lines in which the chosen nodes.env and nats.conf differ from the given earlier versions.
func (r *clusterRestore) changesSince(inventory, settings []byte) []string {
	return append(recovery.ChangedLines(inventory, r.inventoryText), recovery.ChangedLines(settings, r.settingsText)...)
}

// prepareHosts puts the hosts from the command line into the inventory, and sets up r.cluster. Except with
// --files-only, it then checks that the cluster can be installed on those hosts.
func (r *clusterRestore) prepareHosts(ctx context.Context) error {
	a := r.app
	if err := r.moveNodes(ctx); err != nil {
		return err
	}
	inv, err := inventory.Parse(r.files.Inventory, r.inventoryText)
	if err != nil {
		return err
	}
	r.cluster = &install.Cluster{Console: &a.Console, Inventory: inv, Options: r.files.Options, Sources: r.files.Sources, Rand: a.Rand}
	if r.filesOnly {
		return nil
	}

	if len(r.logins) > 0 {
		remote.UseWrittenLogins(ctx, inv) // use the logins exactly as the operator typed them
	}
	a.Infof("Checking the machines.")
	if err := r.cluster.Inspect(ctx); err != nil {
		return err
	}
	switch {
	case r.cluster.HasStarted() && !localfile.Exists(r.progressFile()): // running, and not because of an earlier run of this restore
		return bus.E(bus.Conflict, "these hosts have the cluster already installed, and a restore won't overwrite it").
			WithHint("unibusctl status; to manage the cluster from this computer: unibusctl recovery use FILE")
	case !r.cluster.HasStarted() && r.progress.IsRestored: // the progress file says that the data was restored, but these hosts have never run
		return bus.E(bus.Conflict, "progress file %s is left from a restore on other machines. That earlier restore can't be resumed "+
			"here, because it would miss any newer backups", r.progressFile()).
			WithHint("choose an empty --dir")
	}

	if err := r.cluster.CheckPrograms(); err != nil || r.skipsChecks {
		return err
	}
	return r.cluster.Check(ctx)
}

// moveNodes rewrites r.inventoryText so that the nodes have the logins and addresses of the hosts on the command line.
// The nodes keep their names and ports.
func (r *clusterRestore) moveNodes(ctx context.Context) error {
	draft := inventory.Edit(r.files.Inventory, r.inventoryText)
	oldInventory, err := draft.Parse()
	if err != nil || len(r.logins) == 0 {
		return err
	}

	hasSameLogins := slices.EqualFunc(oldInventory.Nodes, r.logins, func(n inventory.Node, login string) bool { return n.SSH == login })
	if hasSameLogins && localfile.Exists(r.files.Inventory) { // the operator or an earlier run has already entered these hosts
		return nil
	}

	const manualHint = "to edit the node list in nodes.env yourself, run the command with --files-only and no HOST"
	if len(r.logins) != len(oldInventory.Nodes) {
		return &clierr.UsageError{Problem: fmt.Sprintf("the cluster has %d nodes: specify one host for each", len(oldInventory.Nodes)), Next: manualHint}
	}

	layout := install.Layout{Ports: oldInventory.Nodes[0].Ports, RouteNetwork: oldInventory.RouteNetwork}
	for _, n := range oldInventory.Nodes {
		layout.Names = append(layout.Names, n.Name)
	}
	network, err := install.FindNodes(ctx, &r.app.Console, r.access(), r.logins, layout)
	if bus.CodeOf(err) == bus.NotFound {
		return bus.E(bus.NotFound, "%w", err).WithHint(manualHint)
	}
	if err != nil {
		return err
	}

	for i, n := range oldInventory.Nodes {
		if err := draft.ReplaceNode(n, recovery.MoveNode(n, network.Nodes[i])); err != nil {
			return err
		}
	}
	r.inventoryText = draft.Bytes()
	return nil
}

// describePlan returns the plan that the operator confirms: a one-line summary, and lines about the hosts, the backups,
// and which credentials will work again.
func (r *clusterRestore) describePlan() (summary string, details []string) {
	inv := r.cluster.Inventory
	add := func(format string, args ...any) { details = append(details, fmt.Sprintf(format, args...)) }

	for _, n := range inv.Nodes {
		add("%s: %s, with the addresses %s", n.Name, n.SSH, strings.Join(n.Addresses(), ", "))
	}
	if r.filesOnly {
		add("the newest backup is %s", r.backup.Access) // the backup that supplies users and permissions
		return fmt.Sprintf("write %s, %s and %s", r.files.Inventory, r.files.Secrets, r.files.PKI), details
	}

	details = append(details, r.describeBackups()...)
	add("%s", cmdutil.DescribeStatement(r.options.Statement))
	switch tokens := r.options.ReviveTokens; {
	case tokens.All:
		add("all login tokens work again, also those that were revoked later")
	case len(tokens.IDs) > 0:
		add("only the named login tokens work again")
	default:
		add("no login token works, unless --revive-tokens names it")
	}
	for _, t := range r.backup.KnownTokens(r.options, r.app.Now()) {
		add("%s", backup.DescribeKnownToken(t))
	}
	if r.dryRun { // there may be thousands, which would bury the confirmation prompt
		for _, t := range r.backup.LoginTokens(r.options.Revoked, r.app.Now()) {
			add("the backup contains %s", cmdutil.DescribeRestoredToken(t))
		}
	}

	// Say what restoring under this username does to the admins in the backup.
	admins := r.admins()
	add("%s", recovery.DescribeTakeover(admins, r.handle))
	if otherAdmins := recovery.DescribeOtherAdmins(admins, r.handle); otherAdmins != "" {
		add("%s. If you are one of them, use that --handle", otherAdmins)
	}

	// Comparing the backup settings with empty ones describes each of them.
	for _, change := range inventory.BackupChanges(inventory.BackupSettings{}, inv.Backup) {
		add("%s", change.Text)
	}
	if warning := r.describeDroppedDestination(); warning != "" {
		add("%s", warning)
	}
	for _, line := range r.changesSince(r.file.Inventory, r.file.Settings) {
		add("since the recovery file: %s", line)
	}
	add("%s", r.oldCluster.describe())
	return fmt.Sprintf("restore the cluster %s on %d machines", inv.Cluster, len(inv.Nodes)), details
}

func (r *clusterRestore) admins() []bus.Handle {
	return r.backup.Admins(r.options.Revoked, r.app.Now())
}
