package setupcmd

import (
	"context"
	"fmt"
	"slices"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/cmd/clustercmd"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/recovery"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// takeover is one run of `recovery use`, which sets up this host to manage a running cluster.
type takeover struct {
	newOperator
	from        []string
	replacesKey bool

	hasInventory bool            // the directory has one, from Git or an earlier run
	record       *applied.Record // the applied settings; nil if the nodes have no such record
	inventory    *inventory.Inventory
	hosts        []*remote.Host
	nodeFiles    recovery.NodeFiles
}

func recoveryUseCommand(a *cmdutil.App) *cli.Command {
	t := &takeover{app: a}
	return &cli.Command{
		Name: "use", ArgsUsage: "FILE", Usage: "set up this computer to manage a running cluster",
		Description: "Sets up this computer to manage a running cluster, using a recovery file (an encrypted copy of the\n" +
			"cluster's keys). Use this on a new laptop, as an additional operator, or after someone has rotated the\n" +
			"keys.\n\n" +
			"The command unpacks the keys from FILE, and downloads nodes.env and the certificates over ssh. It then\n" +
			"makes you an admin with your own key and profile.\n\n" +
			"An existing nodes.env, such as one checked out from Git, is kept. The command fails if the keys in the\n" +
			"recovery file have since been replaced.\n\n" +
			"If you are already an admin but have lost your key, add --replace-key.\n\n" +
			"   unibusctl recovery use recovery.age --handle bob --from bob@bus1\n" +
			"   unibusctl recovery use recovery.age --handle alice --replace-key",
		Flags: append(t.flags(),
			&cli.BoolFlag{Name: "replace-key", Usage: "revoke this admin's existing key and register yours instead", Destination: &t.replacesKey},
			clustercmd.FromFlag(&t.from)),
		Before: cmdutil.ParseArgs(cmdutil.StringArg(&t.source.path)),
		Action: func(c *cli.Context) error { return t.run(c.Context) },
	}
}

// run carries out `recovery use`. It checks the recovery file's keys against the nodes, asks for confirmation, writes
// the cluster directory and profile, and makes the operator an admin.
func (t *takeover) run(ctx context.Context) error {
	a := t.app
	if err := t.open(); err != nil {
		return err
	}
	if err := t.readFromNodes(ctx); err != nil {
		return err
	}
	if err := t.file.CheckCurrent(t.nodeFiles); err != nil {
		return err
	}

	a.Heading = t.inventory.Heading()
	summary, details := t.describePlan(ctx)
	if t.dryRun {
		return a.PrintPlan(summary, details...)
	}
	if err := t.confirm(summary, details); err != nil {
		return err
	}

	if err := t.writeFiles(); err != nil {
		return err
	}
	if err := t.useProfile(t.inventory); err != nil {
		return err
	}

	// Remember the ssh logins that were given or found, for later commands.
	if err := remote.SaveLogins(ctx); err != nil {
		return err
	}

	action, err := t.becomeAdmin(ctx, t.replacesKey)
	if err != nil {
		a.Infof("The keys and your profile were saved, so you can manage the nodes, but registering you as an admin didn't " +
			"finish. Run this command again to retry.")
		return err
	}

	if t.inventory.Backup.IsDeclared() && t.file.BackupKeyOf(t.inventory) == "" {
		a.WarnAlways("this recovery file doesn't contain the cluster's backup key, so you can't use it to decrypt backups. Ask " +
			"another operator for a newer file.")
	}

	// These are deferred so that they appear after the result: first the profile's status, then the next step.
	defer a.Infof("Next: unibusctl cluster apply --check")
	defer cmdutil.PrintProfileStatus(a, a.Settings.Profile.Name)
	return a.PrintResult(map[string]any{
		"cluster": t.inventory.Cluster, "inventory": t.files.Inventory, "profile": a.Settings.Profile.Name,
		"handle": t.handle, "admin_key": action,
	}, "You operate the cluster %s from this machine, as the admin %s.", t.inventory.Cluster, t.handle)
}

// readFromNodes sets t.inventory to the one that was last applied to the nodes, if a reachable node has a record of it.
// It then reads the key files of the nodes in that inventory into t.nodeFiles.
func (t *takeover) readFromNodes(ctx context.Context) error {
	// The operator may be new to the cluster, so let ssh search for a working login on each node, using those from
	// --from.
	remote.SearchLogins(ctx, t.from)

	// Start from the local inventory, or else the one in the recovery file. Either may be outdated.
	t.hasInventory = localfile.Exists(t.files.Inventory)
	inventoryText := t.file.Inventory
	var err error
	if t.hasInventory {
		if inventoryText, err = userfile.ReadText(t.files.Inventory); err != nil {
			return err
		}
	}

	if t.record, err = t.fetchRecord(ctx, inventoryText); err != nil {
		return recovery.NoNodeError(err)
	}
	if t.record != nil {
		inventoryText = []byte(t.record.Inventory)
	}
	if t.inventory, err = inventory.Parse(t.files.Inventory, inventoryText); err != nil {
		return err
	}

	if t.hosts, err = remote.Hosts(t.inventory, t.access()); err != nil {
		return err
	}
	t.nodeFiles, err = recovery.ReadNodes(ctx, &t.app.Console, t.hosts)
	return err
}

// FetchRecord downloads the record of the applied settings from the --from hosts, or else from the nodes in
// inventoryText.
func (t *takeover) fetchRecord(ctx context.Context, inventoryText []byte) (*applied.Record, error) {
	fetch := clustercmd.ClusterFetchOptions{ClusterFiles: t.files, From: t.from}
	fetch.Draft = inventory.Edit(t.files.Inventory, inventoryText)
	return fetch.FetchRecord(ctx, t.app)
}

// describePlan returns the plan that the operator confirms: a one-line summary, and lines about the nodes and each
// step.
func (t *takeover) describePlan(ctx context.Context) (summary string, details []string) {
	for _, h := range t.hosts {
		details = append(details, fmt.Sprintf("%s: %s, for clients %s", h.Name, h.Login(ctx), h.Public))
	}

	inventoryStep := "write %s as it was last applied"
	switch {
	case t.hasInventory:
		inventoryStep = "leave %s as it is"
	case t.record == nil: // the nodes have no record of the applied inventory
		inventoryStep = "write %s from the recovery file; the nodes keep none, so it may be outdated"
	}
	adminStep := "make you the admin %s"
	if t.replacesKey {
		adminStep += ", and revoke that admin's present key"
	}

	return fmt.Sprintf("operate the cluster %s from this machine", t.inventory.Cluster), slices.Concat(details, []string{
		fmt.Sprintf("write the keys to %s and %s", t.files.Secrets, t.files.PKI),
		fmt.Sprintf(inventoryStep, t.files.Inventory),
		fmt.Sprintf(adminStep, t.handle),
	})
}

// writeFiles fills the cluster directory with the recovery file's keys and the nodes' certificates. Unless the
// directory has an inventory, it also writes nodes.env and nats.conf, preferably from the nodes' record.
func (t *takeover) writeFiles() error {
	if err := t.writeKeys(); err != nil {
		return err
	}

	// Note which keys the recovery file has, so that `status` can tell when it becomes outdated.
	recordRecoveryFile(t.app, t.file, t.files)

	backupSettings := t.inventory.Backup

	// Warn if the recovery file can't reach the current backup destination (Place).
	if len(t.file.Secrets.MissingOffsite(backupSettings)) > 0 || t.file.Backups().Place != backupSettings.Place {
		t.app.WarnAlways("the recovery file is outdated: it is missing the current backup destination or its credentials. Ask " +
			"another operator for a newer file.")
	}
	// Only copy the nodes' certificates. Don't issue one for a node that is down, because the next change would install
	// it needlessly.
	for node, files := range t.nodeFiles {
		if _, err := pki.Dir(t.files.PKI).AdoptLeaves(node, files); err != nil {
			return err
		}
	}

	switch {
	case t.hasInventory:
		return nil
	case t.record == nil: // the nodes have no record of the applied settings, so use the recovery file's
		return t.writeInventory(t.file.Inventory, t.file.Settings)
	}
	backupPaths, err := t.record.WriteFiles(t.files.Inventory)
	for _, path := range backupPaths {
		t.app.Infof("Your previous file was saved as %s.", path)
	}
	return err
}
