package setupcmd

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/backupcmd"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/install"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/wording"
)

// clusterInit is one run of `cluster init`. This file decides what it does, and cluster_init_steps.go does it.
type clusterInit struct {
	app      *cmdutil.App
	files    cmdutil.ClusterFiles
	logins   []string
	recovery recoveryTarget
	backups  backupcmd.BackupSetup

	dir           string
	name          string
	routeNetwork  string
	handle        bus.Handle
	dryRun        bool
	inventoryOnly bool
	skipsChecks   bool

	cluster      *install.Cluster
	newInventory []byte // the text of the inventory to write; nil if one exists
}

func ClusterInitCommand(a *cmdutil.App) *cli.Command {
	c := &clusterInit{app: a, handle: "admin"}
	return &cli.Command{
		Name: "init", ArgsUsage: "[HOST...]", Usage: "install a new cluster on three hosts",
		Description: "Installs unibus over ssh. Give each HOST as USER@HOST, where the user is root or can use sudo. If you\n" +
			"don't list any hosts, they are read from an existing inventory file (nodes.env).\n\n" +
			"The command checks the hosts, shows its plan and asks for confirmation. It then creates nodes.env, the\n" +
			"cluster's keys and a recovery file (an encrypted copy of the keys). Finally, it installs and starts the\n" +
			"nodes, makes you the first admin, tests the cluster and takes a backup.\n\n" +
			"If the command is interrupted, run it again. It never overwrites an existing cluster or key.\n\n" +
			"   unibusctl cluster init root@bus1 root@bus2 root@bus3 --dir bus\n" +
			"   unibusctl cluster init --inventory bus/nodes.env",
		Flags: slices.Concat([]cli.Flag{
			&cli.StringFlag{Name: "dir", Usage: "`DIR` in which to save nodes.env and the keys; default: the current directory", Destination: &c.dir},
			&cli.StringFlag{Name: "name", Usage: "`NAME` of the cluster, and of your profile; default: unibus", Action: cmdutil.ParseInto(&c.name, parseClusterName)},
			&cli.StringFlag{
				Name: "handle", Usage: "`NAME` to use as your admin username; default: admin", Action: cmdutil.ParseInto(&c.handle, bus.ParseHandle),
			},
			&cli.StringFlag{
				Name: "route-network", Usage: "`private|public`: which addresses the nodes use to reach each other; default: private, if available",
				Action: cmdutil.ParseInto(&c.routeNetwork, cmdutil.OneOf("--route-network", "private", "public")),
			},
			term.DryRunFlag(&c.dryRun),
			&cli.BoolFlag{
				Name: "inventory-only", Usage: "only write nodes.env, so that you can edit it before installing", Destination: &c.inventoryOnly,
			},
			cmdutil.SkipChecksFlag(&c.skipsChecks),
		}, c.backups.Flags(), c.recovery.flags("recovery-"), c.files.Flags(), c.files.ProgramFlags()),
		Before: cmdutil.ParseArgs(cmdutil.AppendArg(&c.logins, cmdutil.ParseString)),
		Action: func(cliCtx *cli.Context) error {
			switch {
			case c.dir != "" && c.files.Inventory != "":
				return clierr.Usagef("--dir can't be combined with --inventory or UNIBUS_INVENTORY")
			case c.inventoryOnly && c.backups.UploadsOffsite():
				return clierr.Usagef("--inventory-only doesn't set up backups: pass --backup-place or --backup-command later, when you install the cluster")
			case len(c.logins) > 0 && len(c.logins) < stream.Replicas:
				return &clierr.UsageError{Problem: "too few hosts: a cluster needs three machines", Next: "to run on one machine: unibusctl local up"}
			}

			c.files.Inventory = cmp.Or(c.files.Inventory, filepath.Join(c.dir, inventory.FileName))
			if err := c.files.Resolve(a, target.NewDirectory); err != nil {
				return err
			}
			c.cluster = &install.Cluster{Console: &a.Console, Options: c.files.Options, Sources: c.files.Sources, Rand: a.Rand}
			return c.run(cliCtx.Context)
		},
	}
}

func parseClusterName(s string) (string, error) {
	if !inventory.IsName(s) {
		return "", clierr.Usagef("%s is not a valid cluster name: use up to 32 lower-case letters, digits and dashes", wording.Quote(s))
	}
	return s, nil
}

// run carries out `cluster init`: it checks the hosts, shows the plan, and after confirmation runs the installation
// steps. It resumes an interrupted installation, and leaves a finished one alone.
func (c *clusterInit) run(ctx context.Context) error {
	a := c.app

	// Validate the backup flags. Then read the inventory, or build a new one (c.newInventory) from the command line.
	if err := c.backups.Check(); err != nil {
		return err
	}

	if err := c.loadOrBuildInventory(ctx); err != nil {
		return err
	}

	// If the operator gave ssh logins on the command line, they are in the inventory by now. Use them exactly as
	// written there.
	if len(c.logins) > 0 {
		remote.UseWrittenLogins(ctx, c.cluster.Inventory)
	}
	a.Heading = c.cluster.Inventory.Heading()

	// Look at each host over ssh. Afterwards, HasStarted tells whether a node has ever run on any of them.
	if err := c.cluster.Inspect(ctx); err != nil {
		return err
	}

	// Handle the cases in which nothing is to be installed. A marker file exists while an installation is unfinished.
	wasInterrupted := localfile.Exists(c.unfinishedFile())
	switch {
	case c.cluster.HasStarted() && c.newInventory != nil: // the hosts have a cluster, but we had no inventory for it
		return bus.E(bus.Conflict, "this cluster is already installed, but its inventory file %s is missing", c.files.Inventory).
			WithHint("restore the file from Git, or download it from a node: unibusctl cluster fetch --from USER@HOST")
	case c.inventoryOnly: // the operator only wants the inventory file
		return c.writeInventoryOnly()
	case c.cluster.HasStarted() && !wasInterrupted: // an earlier run has completed the installation
		return c.reportInstalled(ctx)
	case !wasInterrupted && localfile.Exists(applied.SeenPath(c.files.Inventory)): // the hosts are empty, but this inventory was deployed before
		return bus.E(bus.Conflict, "cannot install: inventory file %s belongs to a cluster that was installed before. The hosts have "+
			"none of that cluster's data, so you may need to restore the cluster from a backup instead", c.files.Inventory).
			WithHint("to restore that cluster: unibusctl recovery restore; to continue after deploy stage: " +
				"unibusctl deploy start; to create a new cluster, choose another --dir")
	}

	if err := c.checkRecoveryFile(wasInterrupted); err != nil {
		return err
	}
	if err := c.checkHosts(ctx); err != nil {
		return err
	}
	return c.install(ctx, wasInterrupted)
}

// checkRecoveryFile returns an error if the installation won't be able to save the cluster's keys in a recovery file.
func (c *clusterInit) checkRecoveryFile(wasInterrupted bool) error {
	// Don't overwrite an existing file, which may hold other keys, unless we are resuming the run that wrote it.
	if isResuming := wasInterrupted && install.HasFiles(c.files.Secrets); !isResuming {
		if err := c.recovery.checkNotExists(c.files); err != nil {
			return err
		}
	}

	// If flags say how to encrypt the recovery file, check them now. Otherwise a passphrase is asked for after the
	// plan.
	if c.needsRecoveryFile() && (c.recovery.passphraseFile != "" || c.recovery.hasPublicKeys()) {
		return c.recovery.prepare(c.app)
	}
	return nil
}

// checkHosts checks that we have binaries that can run on the hosts, that the hosts and their network suit a cluster,
// and that the backup destination works.
func (c *clusterInit) checkHosts(ctx context.Context) error {
	// Put the planned backup settings into the inventory, so that the checks below allow for them.
	if c.needsBackupSettings() {
		c.cluster.Inventory.Backup.Keep = inventory.DefaultBackupKeep
		c.cluster.Inventory.Backup.Command = c.backups.Command
	}

	if err := c.cluster.CheckPrograms(); err != nil {
		return err
	}
	if !c.skipsChecks {
		if err := c.cluster.Check(ctx); err != nil {
			return err
		}
	}
	return c.testBackupDestination(ctx)
}

// install shows the plan and, once it is confirmed, runs its steps.
func (c *clusterInit) install(ctx context.Context, wasInterrupted bool) error {
	a := c.app
	steps, err := c.steps()
	if err != nil {
		return err
	}
	summary, details := c.describePlan(steps, wasInterrupted)
	if c.dryRun {
		return a.PrintPlan(summary, details...)
	}

	show := func() {
		a.Infof("This will %s:", summary)
		for _, line := range details {
			a.Infof("%s", line)
		}
	}
	if err := c.cluster.Run(ctx, show, summary+"?", func(ctx context.Context) error { return c.runSteps(ctx, steps) }); err != nil {
		return err
	}
	return c.reportReady()
}

// unfinishedFile returns the path of the marker file that exists while the installation is in progress. Without that
// file, a cluster that has started is left alone.
func (c *clusterInit) unfinishedFile() string {
	return install.UnfinishedInitFile(c.files.Inventory)
}

// loadOrBuildInventory sets c.cluster.Inventory. It reads the inventory file if there is one. Otherwise it builds a new
// inventory from the hosts on the command line, and keeps its text in c.newInventory to be written later.
func (c *clusterInit) loadOrBuildInventory(ctx context.Context) (err error) {
	const progress = "Checking the machines."
	if localfile.Exists(c.files.Inventory) {
		if c.cluster.Inventory, err = inventory.Read(c.files.Inventory); err != nil {
			return err
		}
		if err := c.checkExistingInventory(); err != nil {
			return err
		}
		c.app.Infof(progress)
		return nil
	}

	if len(c.logins) == 0 {
		return &clierr.UsageError{
			Problem: fmt.Sprintf("there is no inventory file %s, so you must list the three hosts to install on", c.files.Inventory),
			Next:    "unibusctl cluster init USER@HOST USER@HOST USER@HOST",
		}
	}

	c.app.Infof(progress)
	access := remote.Access{SSHConfig: c.files.SSHConfig}
	network, err := install.FindNodes(ctx, &c.app.Console, access, c.logins, install.Layout{RouteNetwork: c.routeNetwork})
	if err != nil {
		return err
	}
	c.newInventory = network.Inventory(cmp.Or(c.name, "unibus"))
	c.cluster.Inventory, err = inventory.Parse(c.files.Inventory, c.newInventory)
	return err
}

// checkExistingInventory returns an error if an existing inventory has too few nodes, or contradicts the command line.
func (c *clusterInit) checkExistingInventory() error {
	inv := c.cluster.Inventory
	if len(inv.Nodes) < stream.Replicas {
		return bus.E(bus.Invalid, "inventory file %s lists only %s, but a cluster needs three", inv.Path, wording.Pluralize(len(inv.Nodes), "node"))
	}

	var logins []string
	for _, n := range inv.Nodes {
		logins = append(logins, n.SSH)
	}
	inAnyOrder := func(list []string) string { return strings.Join(slices.Sorted(slices.Values(list)), " ") }
	for _, setting := range []struct{ what, given, written string }{
		{"the machines", inAnyOrder(c.logins), inAnyOrder(logins)},
		{"the name", c.name, inv.Cluster},
		{"the route network", c.routeNetwork, inv.RouteNetwork},
	} {
		if setting.given != "" && setting.given != setting.written {
			return bus.E(bus.Conflict, "your arguments conflict with the inventory: file %s exists already, and has %s %s, which differs "+
				"from what you specified", inv.Path, setting.what, setting.written).
				WithHint("edit that file to match your command, or use --dir DIR to create a separate cluster")
		}
	}

	return c.checkBackupFlags()
}

// writeInventoryOnly handles --inventory-only: it writes the new inventory, unless one exists, and installs nothing.
func (c *clusterInit) writeInventoryOnly() error {
	path := c.files.Inventory
	switch {
	case c.newInventory == nil:
		return c.printResult(false /* hasChanged */, "%s exists already.", path)
	case c.dryRun:
		return c.app.PrintPlan("write "+path, c.describeNodes()...)
	}

	if err := c.protectDirectory(); err != nil {
		return err
	}
	if err := localfile.Create(path, c.newInventory, 0o644); err != nil {
		return err
	}

	err := c.printResult(true /* hasChanged */, "Wrote %s.", path)
	c.app.Infof("Next: edit the inventory file, and run %s", bus.Command("unibusctl cluster init --inventory %s", path))
	return err
}

// describePlan returns the plan that the operator confirms: a one-line summary, and lines about the nodes, backups and
// steps.
func (c *clusterInit) describePlan(steps []initStep, isUnfinished bool) (summary string, details []string) {
	inv := c.cluster.Inventory
	summary = fmt.Sprintf("install the cluster %s on %d machines", inv.Cluster, len(inv.Nodes))
	if isUnfinished {
		summary = fmt.Sprintf("finish installing the cluster %s", inv.Cluster)
	}

	details = append(c.describeNodes(), c.describeBackups()...)
	for i, step := range steps {
		details = append(details, fmt.Sprintf("%d. %s", i+1, step.plan))
	}
	return summary, details
}

// describeNodes returns the plan's lines about each node's addresses and hardware, followed by any general notes.
func (c *clusterInit) describeNodes() (lines []string) {
	inv := c.cluster.Inventory
	for _, m := range c.cluster.Machines {
		h := m.Host
		lines = append(lines,
			fmt.Sprintf("%s: %s, for clients %s, for nodes %s", h.Name, h.SSH, h.Public, inv.RouteHost(h.Node)),
			fmt.Sprintf("%s: %s, %s of memory, %s of disk", h.Name, cmp.Or(m.System, "Linux"),
				wording.FormatSize(m.MemoryBytes), wording.FormatSize(m.Store.UsableBytes())))
	}

	if inv.AllowsPacing() { // slowing down new connections during a reconnect storm
		lines = append(lines, inventory.PacingNote)
	}
	if note := nodes.ExtraNodesNote(len(inv.Nodes)); note != "" {
		lines = append(lines, note)
	}
	return lines
}

// reportInstalled reports that the cluster was already installed. It returns an error if the nodes aren't all ready.
func (c *clusterInit) reportInstalled(ctx context.Context) error {
	name := c.cluster.Inventory.Cluster
	if err := c.cluster.Reach().AllReady(ctx); err != nil {
		return bus.E(bus.CodeOf(err), "the cluster %s is already installed, but not healthy: %w", name, err).WithHint("unibusctl status")
	}
	err := c.printResult(false /* hasChanged */, "The cluster %s is installed already. Nothing was changed.", name)
	c.app.Infof("To apply changes to %s, run: unibusctl cluster apply", c.files.Inventory)
	return err
}

func (c *clusterInit) reportReady() error {
	a := c.app
	err := c.printResult(true /* hasChanged */, "The cluster %s is ready, and you are its admin.", c.cluster.Inventory.Cluster)
	cmdutil.PrintProfileStatus(a, a.Settings.Profile.Name)
	a.Infof("Next: unibusctl account add NAME")
	return err
}

func (c *clusterInit) printResult(hasChanged bool, format string, args ...any) error {
	reach := c.cluster.Reach()
	return c.app.PrintResult(map[string]any{
		"changed": hasChanged, "cluster": c.cluster.Inventory.Cluster, "inventory": c.files.Inventory,
		"nats_urls": reach.NATS, "api_urls": reach.API, "ca": reach.CA,
	}, format, args...)
}
