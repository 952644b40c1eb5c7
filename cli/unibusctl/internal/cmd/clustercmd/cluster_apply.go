package clustercmd

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/cli/unibusctl/internal/term"
)

// ApplyOptions are the options of `cluster apply`, and of the commands that edit the inventory and apply it.
type ApplyOptions struct {
	cmdutil.ClusterFiles
	InstallsPrograms    bool
	RestartsForSettings bool
	DryRun              bool
	Check               bool

	// InventoryEdit is set if the command has edited the inventory. A harmless plan that contains only this edit needs no
	// confirmation.
	InventoryEdit *applied.Edit
	NoResult      bool // print to stderr, because the caller prints its own result
	// IsChangeAllowed selects the changes that the operator has already agreed to. If it is set, a plan with any other change
	// is rejected.
	IsChangeAllowed func(applied.Change) bool

	Question              string         // replaces the default confirmation question
	Lost                  inventory.Node // the node that Successor replaces
	DiscardsLastCopies    bool
	AcceptsCorruptSources bool
	IgnoresIncomplete     bool
	MovesRunningNode      bool
	SkipsChecks           bool
}

func clusterApplyCommand(a *cmdutil.App) *cli.Command {
	var o ApplyOptions
	flags := []cli.Flag{
		term.DryRunFlag(&o.DryRun),
		&cli.BoolFlag{Name: "check", Usage: "only compare, and exit with code 1 if the nodes differ from your files", Destination: &o.Check},
		&cli.BoolFlag{Name: "programs", Usage: "also install this release's binaries, or those in --bin", Destination: &o.InstallsPrograms},
		&cli.BoolFlag{Name: "restart", Usage: "load an edited nats.conf by restarting each server, if a reload was rejected", Destination: &o.RestartsForSettings},
		overwriteFlag(&o.Overwrite),
		cmdutil.SkipChecksFlag(&o.SkipsChecks),
		cmdutil.IgnoreIncompleteFlag(&o.IgnoresIncomplete),
	}
	return &cli.Command{
		Name: "apply", Usage: "apply changes in nodes.env and nats.conf to the nodes",
		Description: "Updates the nodes to match your local nodes.env (the cluster's nodes and accounts) and nats.conf (extra\n" +
			"NATS server settings). The command shows what will change and who will be disconnected, then asks for\n" +
			"confirmation. Nodes are reloaded if possible, and otherwise restarted one at a time. If the command is\n" +
			"interrupted, run it again. To upgrade unibus, add --programs.\n\n" +
			"The command won't undo changes that another operator has applied since you last fetched or applied the files. To detect " +
			"such changes, it records the last revision you saw in nodes.env.seen, so commit that file together with nodes.env.\n\n" +
			"If a node is down, no nodes are restarted. The command then exits with code 3, unless your change only\n" +
			"raises limits or adds something new, such as an account.\n\n" +
			"   unibusctl cluster apply\n" +
			"   unibusctl cluster apply --check\n" +
			"   unibusctl cluster apply --programs",
		Flags: append(flags, append(o.Flags(), o.ProgramFlags()...)...),
		Action: func(c *cli.Context) error {
			if err := o.Resolve(a, target.Deployed); err != nil {
				return err
			}
			return ApplyCluster(c.Context, a, o)
		},
	}
}

func overwriteFlag(to *bool) cli.Flag {
	return &cli.BoolFlag{
		Name:        "overwrite",
		Usage:       "apply your files even if that undoes changes made from another copy of the cluster directory",
		Destination: to,
	}
}

// RolloutOptions translates the flags of `cluster apply` into the options for rollout.PlanApply. It also returns the
// hosts of all nodes in the inventory, which the caller must lock.
func (o ApplyOptions) RolloutOptions(a *cmdutil.App) (options rollout.ApplyOptions, hosts []*remote.Host, err error) {
	inv, _, err := o.ReadFiles()
	if err != nil {
		return options, nil, err
	}

	access := remote.Access{SSHConfig: o.SSHConfig}
	options = rollout.ApplyOptions{
		// How to reach the cluster. GateTimeout limits each wait for the cluster to be healthy. Live connects to the
		// store of users and permissions, and waits out a leader election.
		Inventory: o.Inventory, Access: access, Endpoints: o.Endpoints(a, inv), GateTimeout: a.Timeout, Live: a.OpenPatiently,
		// What to install: Files locates the inventory, and Sources the keys and binaries. Lost and Moves are for
		// `cluster replace`: the node to replace, and whether it may still be running.
		Files: o.Options, Sources: o.Sources, Lost: o.Lost, Moves: o.MovesRunningNode, SkipsChecks: o.SkipsChecks,
	}

	// Keep the installed binaries unless a flag asks for new ones.
	options.Sources.KeepsPrograms = !o.InstallsPrograms && o.Bin == "" && o.Units == ""

	// Pass on the flags that override safety checks or force a restart.
	options.DiscardsLastCopies = o.DiscardsLastCopies
	options.AcceptsCorruptSources = o.AcceptsCorruptSources
	options.IgnoresIncomplete = o.IgnoresIncomplete
	options.RestartsForSettings = o.RestartsForSettings

	hosts, err = remote.Hosts(inv, access)
	return options, hosts, err
}

// ApplyCluster makes the nodes match the cluster directory: it plans the changes, asks for confirmation, applies them
// and prints the result. With --dry-run or --check it only shows the plan.
func ApplyCluster(ctx context.Context, a *cmdutil.App, o ApplyOptions) error {
	options, hosts, err := o.RolloutOptions(a)
	if err != nil {
		return err
	}
	o.Sources = options.Sources // o needs the computed KeepsPrograms, which affects the printed plan
	auditLog := cmdutil.NewAuditLog(a, options.Endpoints)

	a.PrintHeading()
	if o.DryRun || o.Check {
		return previewApply(ctx, a, o, options)
	}
	options.Files.Operator = auditLog.Operator(ctx) // who runs the command, for the record of applied settings

	// operation.Run calls plan twice: to show the changes, and again after the confirmation. Each call closes the
	// previous applyRun and prepares a new one.
	var applyRun *rollout.ApplyRun
	closeApplyRun := func() {
		if applyRun != nil {
			applyRun.Close()
		}
	}
	defer closeApplyRun()
	plan := func(ctx context.Context) (_ operation.Plan, err error) {
		closeApplyRun()
		if applyRun, err = rollout.PlanApply(ctx, &a.Console, options); err != nil {
			return operation.Plan{}, err
		}
		return o.OperationPlan(ctx, a, applyRun), nil
	}

	op := operation.Operation{Action: "cluster.apply", Hosts: hosts, Log: auditLog, Plan: plan}

	// While a command changes the nodes, it keeps a note on disk, so that the operator is reminded to repeat it after
	// an interruption. Finishes lists the commands whose notes are obsolete once this run succeeds. Rollback is among
	// them because repeating it would undo this run.
	op.Finishes = []string{"cluster.apply", "cluster.stage", "cluster.rollback"}

	// Only a run that installs binaries can finish an interrupted installation of binaries. So such a run files its
	// note under a separate name (NotedAs), which a plain apply doesn't clear.
	if !options.Sources.KeepsPrograms {
		op.NotedAs = "cluster.apply-programs"
		op.Finishes = append(op.Finishes, op.NotedAs)
	}

	if err := operation.Run(ctx, &a.Console, op); err != nil {
		return err
	}
	return reportApplied(a, o, applyRun)
}

// OperationPlan describes a prepared `cluster apply` to operation.Run, which shows the plan, asks for confirmation,
// writes the audit log and then acts.
func (o ApplyOptions) OperationPlan(ctx context.Context, a *cmdutil.App, applyRun *rollout.ApplyRun) operation.Plan {
	plan := operation.Plan{
		Show:    func() { printApplyPlan(ctx, a, o, applyRun) },
		Refusal: applyRun.Refusal,     // if set, the reason why the plan can't be carried out
		Terms:   applyRun.Terms(),     // details that must still hold after the confirmation
		Wait:    applyRun.WaitForGate, // waits until the cluster can spare a node for a restart
		Changes: applied.Texts(applyRun.Plan.Changes),
		// A change normally needs its audit entry first. That doesn't apply if it only removes access, or if the
		// cluster has no quorum to write one.
		NeedsAudit:    !onlyRemovesAccess(applyRun.Plan.Changes) && !applyRun.IsClusterStopped(),
		SkipsDownNode: applyRun.Plan.CheckDone() != nil, // true if a node is down and will miss the change
		Act:           applyRun.Run,
	}

	// A key rotation asks for confirmation only once, and then allows only its own changes. Remove the allowed changes
	// from the list, and reject the plan if any are left.
	if o.IsChangeAllowed != nil && plan.Refusal == nil {
		if disallowed := slices.DeleteFunc(slices.Clone(applyRun.Plan.Changes), o.IsChangeAllowed); len(disallowed) > 0 {
			plan.Refusal = bus.E(bus.Conflict, "your files have other changes that the nodes don't have yet: %s",
				strings.Join(applied.Texts(disallowed), "; ")).WithHint("undo them, or first run: unibusctl cluster apply")
		}
	}
	if !applyRun.Plan.HasWork() {
		return plan
	}

	// Test the backup destination only after the confirmation, because that sends its credentials to the nodes.
	if !o.IsDestinationTested {
		plan.Act = func(ctx context.Context, lock remote.Lock) error {
			if err := applyRun.TryBackupDestination(ctx); err != nil {
				return err
			}
			return applyRun.Run(ctx, lock)
		}
	}

	if len(plan.Changes) == 0 { // nothing has changed, but the nodes still have to reload or restart
		plan.Changes = []string{"activate the files that the nodes have"}
	}

	// A command such as `account add` edits the inventory and then applies it. That needs no confirmation if the plan
	// contains only that edit, and only adds things or raises limits. Every other plan does.
	if isHarmlessEdit := o.InventoryEdit != nil && applyRun.IsOnlyEdit(*o.InventoryEdit) && applyRun.Plan.IsHarmless(); !isHarmlessEdit {
		plan.Question = cmp.Or(o.Question, "apply this?")
	}
	return plan
}

// reportApplied prints the result of `cluster apply`. It returns an error if a node that was down has missed a change
// that it must have.
func reportApplied(a *cmdutil.App, o ApplyOptions, application *rollout.ApplyRun) error {
	if err := application.Plan.CheckDone(); err != nil {
		return &clierr.OutcomeError{Err: err}
	}

	if behind := application.Plan.Behind(); len(behind) > 0 {
		a.WarnAlways("node %s is behind: this change couldn't be applied to that node. When the node is back online, run: "+
			"unibusctl cluster apply", strings.Join(behind, " and "))
	}
	if application.AwaitsFinish() {
		a.Infof("The upgrade is not finished, so you can still roll back. To finish it: unibusctl cluster rollout finish")
	}
	return printApplyResult(a, o, newApplyResult(application, true /* done */), describeApplied(o, application))
}

// previewApply shows what `cluster apply` would do, without changing anything. With --check, it also exits with code 1
// if the nodes differ from the files.
func previewApply(ctx context.Context, a *cmdutil.App, o ApplyOptions, options rollout.ApplyOptions) error {
	application, err := rollout.PlanApply(ctx, &a.Console, options)
	if err != nil {
		return err
	}
	defer application.Close()

	printApplyPlan(ctx, a, o, application)
	differs := application.Plan.HasWork() || len(application.Plan.Drift) > 0
	switch {
	case o.Check && differs:
		if application.Refusal != nil {
			a.Warn(application.Refusal)
		}
		return a.ReportCheck(newApplyResult(application, false /* done */), clierr.ExitFailed, "The nodes differ from the files.")
	case application.Refusal != nil:
		return application.Refusal
	case differs:
		return printApplyResult(a, o, newApplyResult(application, false), "Nothing was changed.")
	}

	// No differences were found, but a node that is down may have missed an earlier change.
	if err := application.Plan.CheckDone(); err != nil {
		return err
	}
	return printApplyResult(a, o, newApplyResult(application, false), describeMatch(application))
}

// onlyRemovesAccess reports whether there are changes, and all of them remove access. Like a revocation, such changes
// go ahead even if the audit log can't be written.
func onlyRemovesAccess(changes []applied.Change) bool {
	for _, c := range changes {
		if c.Effect != applied.Ends { // Ends means that the change removes access
			return false
		}
	}
	return len(changes) > 0
}
