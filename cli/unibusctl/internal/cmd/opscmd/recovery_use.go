package opscmd

import (
	"context"
	"fmt"
	"slices"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/recovery"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

// takeover is one run of recovery use.
type takeover struct {
	newOperator
	from        []string
	replacesKey bool

	hasInventory bool            // the directory has one, from Git or an earlier run
	record       *applied.Record // nil if the nodes keep none
	inventory    *inventory.Inventory
	hosts        []*remote.Host
	nodeFiles    recovery.NodeFiles
}

func recoveryUseCommand(a *cmdutil.App) *cli.Command {
	t := &takeover{newOperator: newOperator{app: a}}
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
			fromFlag(&t.from)),
		Before: cmdutil.ParseArgs(cmdutil.StringArg(&t.source.path)),
		Action: func(c *cli.Context) error { return t.run(c.Context) },
	}
}

func (t *takeover) run(ctx context.Context) error {
	a := t.app
	if err := t.open(); err != nil {
		return err
	}
	if err := t.askNodes(ctx); err != nil {
		return err
	}
	if err := t.file.CheckCurrent(t.nodeFiles); err != nil {
		return err
	}
	a.Heading = t.inventory.Heading()
	what, details := t.describePlan(ctx)
	if t.dryRun {
		return a.PrintPlan(what, details...)
	}
	if err := t.confirm(what, details); err != nil {
		return err
	}
	if err := t.writeFiles(); err != nil {
		return err
	}
	if err := t.useProfile(t.inventory); err != nil {
		return err
	}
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
	defer a.Infof("Next: unibusctl cluster apply --check")
	defer cmdutil.PrintProfileStatus(a, a.Settings.Profile.Name)
	return a.PrintResult(map[string]any{
		"cluster": t.inventory.Cluster, "inventory": t.files.Inventory, "profile": a.Settings.Profile.Name,
		"handle": t.handle, "admin_key": action,
	}, "You operate the cluster %s from this machine, as the admin %s.", t.inventory.Cluster, t.handle)
}

// askNodes learns from any known node where all are now, and reads their keys.
func (t *takeover) askNodes(ctx context.Context) error {
	remote.SearchLogins(ctx, t.from)
	t.hasInventory = term.Exists(t.files.Inventory)
	text := t.file.Inventory
	var err error
	if t.hasInventory {
		if text, err = bus.ReadText(t.files.Inventory); err != nil {
			return err
		}
	}
	if t.record, err = t.fetchRecord(ctx, text); err != nil {
		return recovery.NoNodeError(err)
	}
	if t.record != nil {
		text = []byte(t.record.Inventory)
	}
	if t.inventory, err = inventory.Parse(t.files.Inventory, text); err != nil {
		return err
	}
	if t.hosts, err = remote.Hosts(t.inventory, t.access()); err != nil {
		return err
	}
	t.nodeFiles, err = recovery.ReadNodes(ctx, &t.app.Console, t.hosts)
	return err
}

func (t *takeover) fetchRecord(ctx context.Context, text []byte) (*applied.Record, error) {
	fetch := clusterFetchOptions{clusterFiles: t.files, from: t.from}
	fetch.Draft = inventory.Edit(t.files.Inventory, text)
	return fetch.fetchRecord(ctx, t.app)
}

func (t *takeover) describePlan(ctx context.Context) (what string, details []string) {
	for _, h := range t.hosts {
		details = append(details, fmt.Sprintf("%s: %s, for clients %s", h.Name, h.Login(ctx), h.Public))
	}
	inventory := "write %s as it was last applied"
	switch {
	case t.hasInventory:
		inventory = "leave %s as it is"
	case t.record == nil:
		inventory = "write %s from the recovery file; the nodes keep none, so it may be outdated"
	}
	admin := "make you the admin %s"
	if t.replacesKey {
		admin += ", and revoke that admin's present key"
	}
	return fmt.Sprintf("operate the cluster %s from this machine", t.inventory.Cluster), slices.Concat(details, []string{
		fmt.Sprintf("write the keys to %s and %s", t.files.Secrets, t.files.PKI),
		fmt.Sprintf(inventory, t.files.Inventory),
		fmt.Sprintf(admin, t.handle),
	})
}

func (t *takeover) writeFiles() error {
	if err := t.writeKeys(); err != nil {
		return err
	}
	noteRecoveryFile(t.app, t.file, t.files)
	declared := t.inventory.Backup
	if len(t.file.Secrets.MissingOffsite(declared)) > 0 || t.file.Backups().Place != declared.Place {
		t.app.WarnAlways("the recovery file is outdated: it is missing the current backup destination or its credentials. Ask " +
			"another operator for a newer file.")
	}
	// A node that is down gets no new certificate here, which the next change would install without need.
	for node, files := range t.nodeFiles {
		if _, err := pki.Dir(t.files.PKI).AdoptLeaves(node, files); err != nil {
			return err
		}
	}
	switch {
	case t.hasInventory:
		return nil
	case t.record == nil:
		return t.writeInventory(t.file.Inventory, t.file.Settings)
	}
	kept, err := t.record.WriteFiles(t.files.Inventory)
	for _, path := range kept {
		t.app.Infof("Your previous file was saved as %s.", path)
	}
	return err
}
