package setupcmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/backupcmd"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/rebuild"
	"unibus.internal/cli/unibusctl/internal/ops/recovery"
	"unibus.internal/internal/wording"
)

// clusterRestore is one run of recovery restore. Package rebuild decides what it does, this file shows that plan, and
// recovery_restore_steps.go carries it out.
type clusterRestore struct {
	newOperator
	location backupcmd.BackupLocation
	plan     rebuild.Restore
	report   *backup.Report // nil if an earlier run has restored the data
}

func recoveryRestoreCommand(a *cmdutil.App) *cli.Command {
	r := &clusterRestore{app: a}
	r.plan.Options.Contents = backup.Contents{Messages: true, Files: true}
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
				Destination: &r.plan.FullBackup,
			},
			backupcmd.IgnoreBackupFlag(&r.plan.Ignored),
			&cli.StringSliceFlag{
				Name: "signer", Usage: "also accept backups signed by the cluster's old public key `U...` (repeat)",
				Action: cmdutil.ParseIntoList(&r.plan.Signers, cmdutil.ParseString),
			},
			cmdutil.RevokedFlag(&r.plan.Options.Statement),
			oldClusterFlag(&r.plan.OldCluster),
			cmdutil.ReviveTokensFlag(&r.plan.Options.ReviveTokens),
			&cli.BoolFlag{
				Name: "files-only", Usage: "only write the keys and nodes.env, so that you can edit nodes.env first", Destination: &r.plan.FilesOnly,
			},
			&cli.BoolFlag{
				Name: "own-inventory", Usage: "use this directory's nodes.env even if it differs from the one in the backup", Destination: &r.plan.OwnInventory,
			},
			&cli.BoolFlag{
				Name: "skip-checks", Usage: "skip the operating system, clock, memory, disk and port checks on new hosts", Destination: &r.plan.SkipsChecks,
			},
			backupcmd.SkipAccountFlag(&r.plan.Options.Accounts),
			backupcmd.MergeFlag(&r.plan.Options.Merge),
			backupcmd.ReplaceEmptyFlag(&r.plan.Options.Accounts),
		}, r.flags(), r.files.ProgramFlags()),
		Before: cmdutil.ParseArgs(cmdutil.StringArg(&r.source.path), cmdutil.AppendArg(&r.plan.Logins, cmdutil.ParseString)),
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

	r.plan.Console = &a.Console
	r.plan.Rand = a.Rand
	r.plan.File = r.file
	r.plan.Files = rebuild.Files{Options: r.files.Options, Sources: r.files.Sources}
	r.plan.SettingsPath = r.settingsPath()
	r.plan.Access = r.access()
	r.plan.DryRun = r.dryRun
	r.plan.Location = &r.location
	r.plan.BackupsPath = r.location.Path
	r.plan.BackupSecrets = r.location.Secrets.Value()
	defer r.plan.Close()
	if err := r.plan.Prepare(ctx); err != nil {
		return err
	}

	a.Heading = r.plan.Cluster.Inventory.Heading()
	summary, details := r.describePlan()
	if r.dryRun {
		return a.PrintPlan(summary, details...)
	}
	if !r.plan.FilesOnly {
		return r.plan.Cluster.Run(ctx, func() { r.printPlan(summary, details) }, summary+"?", r.runSteps)
	}
	if err := r.confirm(summary, details); err != nil {
		return err
	}
	return r.writeFilesOnly()
}

// describePlan returns the plan that the operator confirms: a one-line summary, and lines about the hosts, the backups,
// and which credentials will work again.
func (r *clusterRestore) describePlan() (summary string, details []string) {
	inv := r.plan.Cluster.Inventory
	add := func(format string, args ...any) { details = append(details, fmt.Sprintf(format, args...)) }

	for _, n := range inv.Nodes {
		add("%s: %s, with the addresses %s", n.Name, n.SSH, strings.Join(n.Addresses(), ", "))
	}
	if r.plan.FilesOnly {
		add("the newest backup is %s", r.plan.Backup.Access) // the backup that supplies users and permissions
		return fmt.Sprintf("write %s, %s and %s", r.files.Inventory, r.files.Secrets, r.files.PKI), details
	}

	details = append(details, r.describeBackups()...)
	add("%s", cmdutil.DescribeStatement(r.plan.Options.Statement))
	switch tokens := r.plan.Options.ReviveTokens; {
	case tokens.All:
		add("all login tokens work again, also those that were revoked later")
	case len(tokens.IDs) > 0:
		add("only the named login tokens work again")
	default:
		add("no login token works, unless --revive-tokens names it")
	}
	for _, t := range r.plan.Backup.KnownTokens(r.plan.Options, r.app.Now()) {
		add("%s", backup.DescribeKnownToken(t))
	}
	if r.dryRun { // there may be thousands, which would bury the confirmation prompt
		for _, t := range r.plan.Backup.LoginTokens(r.plan.Options.Revoked, r.app.Now()) {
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
	if warning := r.plan.DescribeDroppedDestination(); warning != "" {
		add("%s", warning)
	}
	for _, line := range r.plan.ChangesSince(r.file.Inventory, r.file.Settings) {
		add("since the recovery file: %s", line)
	}
	add("%s", r.plan.OldCluster.Describe())
	return fmt.Sprintf("restore the cluster %s on %d machines", inv.Cluster, len(inv.Nodes)), details
}

func (r *clusterRestore) admins() []bus.Handle {
	return r.plan.Backup.Admins(r.plan.Options.Revoked, r.app.Now())
}

// shownEarlier is the number of earlier backups that a plan names. `backup list` can't show them, because no cluster is
// left.
const shownEarlier = 3

// describeBackups returns the plan's lines about the backups: which ones supply the messages and the permissions, what
// will be lost, and which others the operator could choose instead.
func (r *clusterRestore) describeBackups() (details []string) {
	add := func(format string, args ...any) { details = append(details, fmt.Sprintf(format, args...)) }

	// The full backup supplies the messages. The users and permissions may come from a different backup.
	full, accessBackup := r.plan.Backup.Full, r.plan.Backup.Access
	add("messages of %s: %s", wording.FormatTime(&full.CreatedAt), full)
	add("it holds %s", cmp.Or(r.plan.Backup.SummarizeContents(), "NO messages or files; --backup FILE chooses another one"))
	add("it is %s old, and all later messages are lost", wording.FormatDuration(max(time.Second, r.app.Now().Sub(full.CreatedAt))))
	if missing := r.plan.Backup.Lacks(backup.Wanted{}); missing != "" {
		add("%s. Afterwards, unibusctl restore --account NAME --stream NAME finds a stream in an earlier backup", missing)
	}

	for _, newer := range r.plan.Backup.PassedOver {
		add("a NEWER backup is passed over: %s", newer)
		if newer.Err == nil {
			add("that one holds %s. To take it, and restore what it lacks afterwards, add: %s", newer.Holds, bus.Command("--backup %s", newer.Name))
		}
	}
	if names := r.plan.Catalog.FutureDated(); len(names) > 0 {
		add("dated in the FUTURE: %s. To restore the messages in one of them, add --backup NAME", wording.JoinFirst(names, shownEarlier, len(names)))
	}

	var earlier []string
	for _, c := range r.plan.Catalog.List {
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

func oldClusterFlag(to *rebuild.OldCluster) cli.Flag {
	return &cli.StringFlag{
		Name: "old-cluster", Usage: "`STATE` of the cluster that made the backups: lost, or running for a rehearsal, which uploads no backups",
		Action: cmdutil.ParseInto(to, func(text string) (rebuild.OldCluster, error) {
			if state := rebuild.OldCluster(text); state == rebuild.OldClusterLost || state == rebuild.OldClusterRunning {
				return state, nil
			}
			return "", clierr.Usagef("--old-cluster must be lost or running")
		}),
	}
}
