package opscmd

import (
	"cmp"
	"context"
	"path/filepath"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
	"unibus.internal/cli/unibusctl/internal/term"
)

// applyOptions are the options of `cluster apply`, and of the commands that edit the inventory and apply it.
type applyOptions struct {
	clusterFiles
	Programs bool
	DryRun   bool
	Check    bool

	AsksOnlyIfHarmful bool         // a plan that only adds and raises needs no confirmation
	NoResult          bool         // stdout is the caller's
	Accepted          func() error // if set, it runs after the last refusal, before the first node changes

	Question           string         // in place of the usual one
	Lost               inventory.Node // the node that Successor replaces
	DiscardsLastCopies bool
}

func clusterApplyCommand(a *cmdutil.App) *cli.Command {
	var o applyOptions
	flags := []cli.Flag{
		term.DryRunFlag(&o.DryRun),
		&cli.BoolFlag{Name: "check", Usage: "change nothing; exit code 1 if the nodes differ from the files", Destination: &o.Check},
		&cli.BoolFlag{Name: "programs", Usage: "also install the programs of this release, or those of --bin", Destination: &o.Programs},
		overwriteFlag(&o.Overwrite),
	}
	return &cli.Command{
		Name: "apply", Usage: "make the nodes match nodes.env and nats.conf",
		Description: "Shows what would change and whom that disconnects, and asks. It reloads where that is enough, and otherwise\n" +
			"restarts one node at a time. It refuses to undo a change that this directory has not seen. After an\n" +
			"interruption, repeat it. While a node is down it restarts nothing, and exits with 3 unless it has only\n" +
			"raised limits. Commit nodes.env.seen together with nodes.env.\n\n" +
			"   unibusctl cluster apply\n   unibusctl cluster apply --check\n   unibusctl cluster apply --programs",
		Flags:  append(flags, append(o.flags(), o.programFlags()...)...),
		Action: func(c *cli.Context) error { return applyCluster(c.Context, a, o) },
	}
}

func overwriteFlag(to *bool) cli.Flag {
	return &cli.BoolFlag{Name: "overwrite", Usage: "also undo changes that this directory has not seen", Destination: to}
}

// reach returns the addresses of an inventory, with the keys of the cluster directory. The profile may be that of another cluster.
func (f *clusterFiles) reach(a *cmdutil.App, inv *inventory.Inventory) nodes.Reach {
	return nodes.Reach{
		CA: pki.Dir(f.PKI).CACert(pki.ClientCA), Timeout: a.Timeout,
		OpsSeed: filepath.Join(f.Secrets, "ops.nk"), SysSeed: filepath.Join(f.Secrets, "sys.nk"),
	}.ForInventory(inv)
}

// applyCluster plans, asks and applies.
func applyCluster(ctx context.Context, a *cmdutil.App, o applyOptions) error {
	o.applyDefaults(a)
	o.KeepsPrograms = !o.Programs && o.Bin == "" && o.Units == ""
	inv, _, err := o.ReadFiles()
	if err != nil {
		return err
	}
	isListed := func(n inventory.Node) bool { return slices.Contains(a.Settings.Profile.APIURLs, n.APIURL()) }
	if a.SettingSource("profile") == "flag --profile" && !slices.ContainsFunc(inv.Nodes, isListed) {
		return term.Usagef("the profile %s is not for the cluster %s of %s", a.Settings.Profile.Name, inv.Cluster, inv.Path)
	}
	access := remote.Access{SSHConfig: o.SSHConfig}
	hosts, err := remote.Hosts(inv, access)
	if err != nil {
		return err
	}
	log := &changeLog{App: a, reach: o.reach(a, inv), action: "cluster.apply"}
	options := rollout.ApplyOptions{
		Options: rollout.Options{Inventory: o.Inventory, Access: access, Endpoints: log.reach, GateTimeout: a.Timeout, Live: a.OpenPatiently},
		Files:   o.Options, Sources: o.Sources, Lost: o.Lost,
	}
	options.DiscardsLastCopies = o.DiscardsLastCopies
	if o.DryRun || o.Check {
		return previewApply(ctx, a, o, options)
	}
	options.Files.Operator = log.nameOperator(ctx)

	// attempt returns the plan instead of carrying it out, if the operator has to confirm it.
	attempt := func(confirmed *rollout.Plan) (*rollout.Plan, error) {
		ctx, unlock, err := remote.Lock(ctx, &a.Console, hosts)
		if err != nil {
			return nil, err
		}
		defer unlock()
		run, err := rollout.PlanApply(ctx, &a.Console, options)
		if err != nil {
			return nil, err
		}
		defer run.Close()
		if confirmed == nil {
			printApplyPlan(ctx, a, o, run)
		} else {
			err = run.CheckSamePlan(*confirmed)
		}
		if err := cmp.Or(run.Refusal, err); err != nil {
			return nil, err
		}
		isHarmless := o.AsksOnlyIfHarmful && run.Plan.IsHarmless()
		if confirmed == nil && !a.Yes && !isHarmless && run.Plan.HasWork() {
			return &run.Plan, nil
		}
		return nil, carryOutPlan(ctx, a, o, run, log)
	}
	plan, err := attempt(nil)
	if plan == nil {
		return err
	}
	if err := a.Confirm(cmp.Or(o.Question, "apply this?")); err != nil { // without the lock: an unanswered question must block nobody
		return err
	}
	_, err = attempt(plan)
	return err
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

func carryOutPlan(ctx context.Context, a *cmdutil.App, o applyOptions, run *rollout.Application, log *changeLog) error {
	if err := run.WaitForGate(ctx); err != nil {
		return err
	}
	changes := applied.Texts(run.Plan.Changes)
	if len(changes) == 0 && run.Plan.HasWork() {
		changes = []string{"activate the files that the nodes have"}
	}
	if err := log.recordAttempts(ctx, changes); err != nil && !endsAccessOnly(run.Plan.Changes) {
		return bus.E(bus.Unavailable, "the audit log cannot be written, so nothing was changed: %w", err).
			WithHint("unibusctl cluster status. To install files without it: unibusctl deploy stage")
	}
	var err error
	if o.Accepted != nil {
		err = o.Accepted()
	}
	if err == nil {
		err = run.Run(ctx)
	}
	if err != nil {
		log.recordOutcomes(ctx, changes, "failed")
		return err
	}
	notDone := run.Plan.CheckDone()
	if notDone == nil {
		log.recordOutcomes(ctx, changes, "ok")
	} else {
		log.recordOutcomes(ctx, changes, "unproven")
	}
	if err := cmp.Or(run.Finish(ctx), notDone); err != nil {
		return &term.OutcomeError{Err: err}
	}
	if behind := run.Plan.Behind(); len(behind) > 0 {
		a.WarnAlways("%s is behind, and lacks this change. When it is back: unibusctl cluster apply", strings.Join(behind, " and "))
	}
	if run.AwaitsFinish() {
		a.Infof("The upgrade is not finished, so you can still go back. To finish it: unibusctl cluster rollout finish")
	}
	return printApplyResult(a, o, newApplyResult(run, true), describeApplied(o, run))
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
