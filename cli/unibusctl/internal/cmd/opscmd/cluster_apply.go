package opscmd

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/cli/unibusctl/internal/term"
)

// applyOptions are the options of `cluster apply`, and of the commands that edit the inventory and apply it.
type applyOptions struct {
	clusterFiles
	Programs bool
	Restart  bool
	DryRun   bool
	Check    bool

	Edit     *applied.Edit // of a command that has edited the inventory; a plan that is only this, and harmless, needs no confirmation
	NoResult bool          // stdout is the caller's
	// Confirmed selects the changes that the operator has already agreed to. If it is set, a plan with any other change is refused.
	Confirmed func(applied.Change) bool

	Question           string         // in place of the usual one
	Lost               inventory.Node // the node that Successor replaces
	DiscardsLastCopies bool
	IgnoresIncomplete  bool
	Moves              bool
	SkipsChecks        bool
}

func clusterApplyCommand(a *cmdutil.App) *cli.Command {
	var o applyOptions
	flags := []cli.Flag{
		term.DryRunFlag(&o.DryRun),
		&cli.BoolFlag{Name: "check", Usage: "only compare, and exit with code 1 if the nodes differ from your files", Destination: &o.Check},
		&cli.BoolFlag{Name: "programs", Usage: "also install this release's binaries, or those in --bin", Destination: &o.Programs},
		&cli.BoolFlag{Name: "restart", Usage: "load an edited nats.conf by restarting each server, if a reload was rejected", Destination: &o.Restart},
		overwriteFlag(&o.Overwrite),
		skipChecksFlag(&o.SkipsChecks),
		ignoreIncompleteFlag(&o.IgnoresIncomplete),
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
		Flags: append(flags, append(o.flags(), o.programFlags()...)...),
		Action: func(c *cli.Context) error {
			if err := o.resolve(a, target.Deployed); err != nil {
				return err
			}
			return applyCluster(c.Context, a, o)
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

// rolloutOptions reads the inventory, and returns the options for rollout.PlanApply and the nodes to lock.
func (o applyOptions) rolloutOptions(a *cmdutil.App) (options rollout.ApplyOptions, hosts []*remote.Host, err error) {
	inv, _, err := o.ReadFiles()
	if err != nil {
		return options, nil, err
	}
	access := remote.Access{SSHConfig: o.SSHConfig}
	options = rollout.ApplyOptions{
		Options: rollout.Options{Inventory: o.Inventory, Access: access, Endpoints: o.reach(a, inv), GateTimeout: a.Timeout, Live: a.OpenPatiently},
		Files:   o.Options, Sources: o.Sources, Lost: o.Lost, Moves: o.Moves, SkipsChecks: o.SkipsChecks,
	}
	options.Sources.KeepsPrograms = !o.Programs && o.Bin == "" && o.Units == ""
	options.DiscardsLastCopies = o.DiscardsLastCopies
	options.IgnoresIncomplete = o.IgnoresIncomplete
	options.RestartsForSettings = o.Restart
	hosts, err = remote.Hosts(inv, access)
	return options, hosts, err
}

// applyCluster plans, asks and applies.
func applyCluster(ctx context.Context, a *cmdutil.App, o applyOptions) error {
	options, hosts, err := o.rolloutOptions(a)
	if err != nil {
		return err
	}
	o.Sources = options.Sources
	log := newAuditLog(a, options.Endpoints)
	a.PrintHeading()
	if o.DryRun || o.Check {
		return previewApply(ctx, a, o, options)
	}
	options.Files.Operator = log.Operator(ctx)

	var run *rollout.Application
	closeRun := func() {
		if run != nil {
			run.Close()
		}
	}
	defer closeRun()
	plan := func(ctx context.Context) (_ operation.Plan, err error) {
		closeRun()
		if run, err = rollout.PlanApply(ctx, &a.Console, options); err != nil {
			return operation.Plan{}, err
		}
		return o.planOf(ctx, a, run), nil
	}
	op := operation.Operation{Action: "cluster.apply", Hosts: hosts, Log: log, Plan: plan}
	op.Finishes = []string{"cluster.apply", "cluster.stage", "cluster.rollback"} // repeating a rollback now would undo this run
	if !options.Sources.KeepsPrograms {
		op.NotedAs = "cluster.apply-programs"
		op.Finishes = append(op.Finishes, op.NotedAs)
	}
	if err := operation.Run(ctx, &a.Console, op); err != nil {
		return err
	}
	return reportApplied(a, o, run)
}

func (o applyOptions) planOf(ctx context.Context, a *cmdutil.App, run *rollout.Application) operation.Plan {
	plan := operation.Plan{
		Show:       func() { printApplyPlan(ctx, a, o, run) },
		Refusal:    run.Refusal,
		Terms:      run.Terms(),
		Wait:       run.WaitForGate,
		Changes:    applied.Texts(run.Plan.Changes),
		NeedsAudit: !endsAccessOnly(run.Plan.Changes) && !run.IsClusterStopped(),
		IsUnproven: run.Plan.CheckDone() != nil,
		Act:        run.Run,
	}
	if o.Confirmed != nil && plan.Refusal == nil {
		if others := slices.DeleteFunc(slices.Clone(run.Plan.Changes), o.Confirmed); len(others) > 0 {
			plan.Refusal = bus.E(bus.Conflict, "your files have other changes that the nodes don't have yet: %s",
				strings.Join(applied.Texts(others), "; ")).WithHint("undo them, or first run: unibusctl cluster apply")
		}
	}
	if !run.Plan.HasWork() {
		return plan
	}
	if !o.isPlaceTried { // after the question, because it sends the secrets to the nodes
		plan.Act = func(ctx context.Context, lock remote.Lock) error {
			if err := run.TryPlace(ctx); err != nil {
				return err
			}
			return run.Run(ctx, lock)
		}
	}
	if len(plan.Changes) == 0 {
		plan.Changes = []string{"activate the files that the nodes have"}
	}
	if isHarmlessEdit := o.Edit != nil && run.IsOnlyEdit(*o.Edit) && run.Plan.IsHarmless(); !isHarmlessEdit {
		plan.Question = cmp.Or(o.Question, "apply this?")
	}
	return plan
}

func reportApplied(a *cmdutil.App, o applyOptions, run *rollout.Application) error {
	if err := run.Plan.CheckDone(); err != nil {
		return &term.OutcomeError{Err: err}
	}
	if behind := run.Plan.Behind(); len(behind) > 0 {
		a.WarnAlways("node %s is behind: this change couldn't be applied to that node. When the node is back online, run: "+
			"unibusctl cluster apply", strings.Join(behind, " and "))
	}
	if run.AwaitsFinish() {
		a.Infof("The upgrade is not finished, so you can still roll back. To finish it: unibusctl cluster rollout finish")
	}
	return printApplyResult(a, o, newApplyResult(run, true), describeApplied(o, run))
}

func previewApply(ctx context.Context, a *cmdutil.App, o applyOptions, options rollout.ApplyOptions) error {
	run, err := rollout.PlanApply(ctx, &a.Console, options)
	if err != nil {
		return err
	}
	defer run.Close()
	printApplyPlan(ctx, a, o, run)
	differs := run.Plan.HasWork() || len(run.Plan.Drift) > 0
	switch {
	case o.Check && differs:
		if run.Refusal != nil {
			a.Warn(run.Refusal)
		}
		return a.ReportCheck(newApplyResult(run, false), term.ExitFailed, "The nodes differ from the files.")
	case run.Refusal != nil:
		return run.Refusal
	case differs:
		return printApplyResult(a, o, newApplyResult(run, false), "Nothing was changed.")
	}
	if err := run.Plan.CheckDone(); err != nil {
		return err
	}
	return printApplyResult(a, o, newApplyResult(run, false), describeMatch(run))
}

// endsAccessOnly reports whether the changes must not wait for the audit log, as a revoke does not.
func endsAccessOnly(changes []applied.Change) bool {
	for _, c := range changes {
		if c.Effect != applied.Ends {
			return false
		}
	}
	return len(changes) > 0
}
