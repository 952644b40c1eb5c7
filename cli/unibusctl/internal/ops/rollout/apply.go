package rollout

import (
	"context"
	"errors"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/gate"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/stream"
)

// ApplyOptions specifies the files that the nodes should match. The inventory is taken from Files.
type ApplyOptions struct {
	gate.Options
	Files   deploy.Options
	Sources deploy.Sources
	Lost    inventory.Node // the node that Files.Successor replaces

	Moves       bool // Lost may still be running, in which case it is stopped
	SkipsChecks bool // skip the checks of a joining node's host

	DiscardsLastCopies    bool // a replacement may destroy application streams that no other node has
	AcceptsCorruptSources bool // a joining node may copy from one that has corrupt replicas

	RestartsForSettings bool // an edited nats.conf is loaded by a restart, even if a reload seems enough
}

// ApplyRun is one run of `cluster apply`, which makes the nodes match the operator's files over ssh. It stores no
// progress: after an interruption, a new run plans whatever is left.
type ApplyRun struct {
	*Rollout
	options ApplyOptions
	staging *deploy.Staging
	driver  *applyDriver
}

// PlanApply compares the cluster with the operator's files, and plans what `cluster apply` has to do. It changes no
// node. If the plan isn't allowed, the result's Refusal says why. Call Close afterwards.
func PlanApply(ctx context.Context, c dialog.Console, o ApplyOptions) (*ApplyRun, error) {
	staging, err := deploy.Prepare(ctx, c, o.Files, o.Sources)
	if err != nil {
		return nil, err
	}

	driver := &applyDriver{Gate: gate.New(c, o.Options, staging.Inventory()), options: o, staging: staging}
	for _, n := range staging.Nodes() {
		driver.hosts = append(driver.hosts, n.Host)
	}

	r, err := New(ctx, driver.Gate, driver)
	if err != nil {
		staging.Close()
		return nil, err
	}
	driver.changes = r.Plan.Changes
	return &ApplyRun{Rollout: r, options: o, staging: staging, driver: driver}, nil
}

// Close removes the temporary files.
func (a *ApplyRun) Close() { a.staging.Close() }

// Record returns the newest record of the configuration that was applied to the nodes, or nil.
func (a *ApplyRun) Record() *applied.Record { return a.staging.Record() }

// IsOnlyEdit reports whether the plan contains nothing but the given edit, or what is left of it after an interrupted
// run.
func (a *ApplyRun) IsOnlyEdit(edit applied.Edit) bool {
	return len(a.Plan.Drift) == 0 && len(edit.Others(a.Plan.Changes)) == 0
}

// Terms returns the facts that the operator agrees to besides the plan's list of changes, whose texts omit secrets and
// commands.
func (a *ApplyRun) Terms() []string { return append(a.Plan.Terms(), a.staging.Digest()) }

// Versions returns the releases that the nodes have on their disks.
func (a *ApplyRun) Versions() (versions []string) {
	for _, n := range a.facts.Nodes {
		if n.Version != "" && !slices.Contains(versions, n.Version) {
			versions = append(versions, n.Version)
		}
	}
	return versions
}

// IsClusterStopped reports whether the plan repairs a cluster that has no quorum, so that the audit log can't be
// written beforehand.
func (a *ApplyRun) IsClusterStopped() bool { return a.facts.isClusterDown }

// AwaitsFinish reports whether the cluster still writes the format of an earlier release.
func (a *ApplyRun) AwaitsFinish() bool {
	if a.facts.isClusterDown {
		return a.staging.Level() < stream.NewestLevel
	}
	return a.facts.level < stream.NewestLevel
}

// Run carries out the plan, and records the outcome on the nodes.
func (a *ApplyRun) Run(ctx context.Context, lock remote.Lock) error {
	a.driver.lock = lock
	if err := a.driver.prepareJoin(ctx, lock, a.facts.join); err != nil {
		return err
	}
	if err := a.Rollout.Run(ctx); err != nil {
		return a.recordFailure(context.WithoutCancel(ctx), lock, err)
	}

	// Until the nodes are marked as up to date, the next run would resume this run's changes.
	if err := a.staging.MarkCurrent(ctx, lock, a.Plan.Behind()...); err != nil {
		return &clierr.OutcomeError{Err: err}
	}
	return nil
}

// recordFailure notes on the nodes what the next run has to know about a failure, and returns the error for the operator.
func (a *ApplyRun) recordFailure(ctx context.Context, lock remote.Lock, failure error) error {
	if undone, ok := errors.AsType[*RolledBack](failure); ok {
		otherChanges := slices.DeleteFunc(slices.Clone(a.Plan.Changes), isNATSConfEdit)
		err := errors.Join(a.cancelRestarts(ctx, lock), a.staging.RecordUndoneNATSConf(ctx, lock, undone.Node, otherChanges, undone.EditedNodes))
		if err != nil {
			return &clierr.OutcomeError{Err: a.unfinishedRollback(undone.Node, undone.cause, err)}
		}
		return failure
	}

	// The server isn't restarted now, because the operator has agreed only to a reload. The plan couldn't foresee the
	// rejection, because the offending setting was already on the node's disk.
	if rejected, ok := errors.AsType[rejectedReload](failure); ok {
		if _, err := lock.On(a.driver.host(rejected.node)).Change(ctx, "mark_due", deploy.ConfigMark); err != nil {
			return a.stoppedAt(rejected.node, err)
		}
		return a.stoppedAt(rejected.node, bus.E(bus.Conflict, "the reload was rejected, perhaps because of a setting in the node's local.conf: %w. "+
			"The next unibusctl cluster apply will restart the server instead", rejected.error).
			WithHint("check local.conf on %s", rejected.node))
	}
	return failure
}

// cancelRestarts cleans up after a failed edit of nats.conf. It removes the marks on the nodes that say that a restart
// is due, which would turn the next reload into a restart. It does so on every node that was to get the edit, because
// an edit that was staged beforehand has marked even those that never tried it.
func (a *ApplyRun) cancelRestarts(ctx context.Context, lock remote.Lock) error {
	var errs []error
	for _, s := range a.Plan.Steps {
		if s.TriesSettings {
			_, err := lock.On(a.driver.host(s.Node)).Change(ctx, "unmark_due", deploy.ConfigMark)
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// applyDriver is the [Driver] that installs the operator's files over ssh.
type applyDriver struct {
	*gate.Gate
	sshServices
	options ApplyOptions
	staging *deploy.Staging

	changes []applied.Change // of the plan, for the nodes' record
}

func (a *applyDriver) Withhold(ctx context.Context, w Withheld) ([]deploy.NodeState, error) {
	err := a.staging.Withhold(ctx, w.Shares, w.NATSConf)
	return a.staging.Nodes(), err
}

func (a *applyDriver) Install(ctx context.Context) error {
	return a.staging.Install(ctx, a.lock, a.changes)
}

func (a *applyDriver) TryNATSConf(ctx context.Context, node string) (deploy.Trial, error) {
	return a.staging.TrySettings(ctx, node)
}

func (a *applyDriver) InstallNATSConf(ctx context.Context, node string) error {
	return a.staging.InstallSettings(ctx, a.lock, node)
}

func (a *applyDriver) RestoreNATSConf(ctx context.Context, node string) error {
	return a.staging.RestoreSettings(ctx, a.lock, node)
}
