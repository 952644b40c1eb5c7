package rollout

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/gate"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// Rollout is a plan, together with the means to carry it out.
type Rollout struct {
	*gate.Gate
	Plan    Plan
	Refusal error  // why the plan must not be carried out, or nil
	Repeat  string // the command that hints name for continuing after a failure

	Survivors []string // the nodes that have survived an edited nats.conf during Run

	driver Driver
	facts  clusterFacts

	checkedAccounts []bus.AppAccount // new accounts that the plan has accepted already
	reloaded        reloadResult     // of a preset's latest reload

	hasPassedDoctor bool // the doctor checks passed after the previous node loaded the edited nats.conf
}

// New plans how to make the gate's nodes match the driver's files. It changes no node. If the plan isn't allowed, the
// result's Refusal says why.
func New(ctx context.Context, g *gate.Gate, driver Driver) (r *Rollout, err error) {
	r = &Rollout{Gate: g, Repeat: "unibusctl cluster apply", driver: driver}
	records := &sharedRecords{openLive: g.Live}
	defer records.close()
	if r.facts, err = r.gatherFacts(ctx, records); err != nil {
		return nil, cmp.Or(r.facts.Refusal, err) // prefer the refusal: outdated keys would explain a failed login
	}

	// Don't let the readiness check fail on the certificate of a node whose address is changing.
	for _, n := range r.facts.Nodes {
		if r.facts.isReaddressed(n) {
			g.Readdressed = n.Host.Name
		}
	}

	r.Plan, err = makePlan(r.facts)
	r.Refusal = cmp.Or(r.facts.Refusal, err)
	switch {
	case r.Refusal != nil:
	case r.facts.preset != nil:
		r.Refusal = r.checkStagedAccounts(ctx)
	default:
		r.Refusal = r.checkNewAccounts(ctx, records)
	}
	return r, nil
}

// WaitForGate waits until the cluster can spare the first node that the plan restarts. It doesn't wait if nothing
// restarts, or if a node joins or a failed server is revived, because those steps come before the restarts.
func (r *Rollout) WaitForGate(ctx context.Context) error {
	if i := slices.IndexFunc(r.Plan.Steps, Step.restarts); i >= 0 && r.facts.join == nil && !r.facts.hasBrokenServer() {
		return r.WaitUntilHealthy(ctx, r.Plan.Steps[i].Node)
	}
	return nil
}

// Run carries out the plan, and stops at the first node that fails. An edit of nats.conf is applied last, after all
// other changes.
func (r *Rollout) Run(ctx context.Context) error {
	withheld := Withheld{NATSConf: r.outdatedNATSConfs()}
	steps, err := r.planWithoutNATSConf(ctx, withheld)
	if err != nil {
		return err
	}
	if err := r.runRounds(ctx, steps, withheld); err != nil {
		return err
	}
	if r.facts.preset != nil { // it has installed nothing, and has no second pass for nats.conf
		return nil
	}

	r.reportAccounts(ctx)
	r.warnOfClosedLeafPorts(ctx)
	if err := r.finishJoin(ctx); err != nil {
		return err
	}
	return r.rollOutNATSConf(ctx, steps)
}

// runRounds carries out the steps with everything that isn't withheld. A share (an export between accounts) can be
// loaded only once every server has its accounts. If those are new, a second round reloads the servers with the share.
func (r *Rollout) runRounds(ctx context.Context, steps []Step, withheld Withheld) error {
	if len(r.Plan.deferredShares) == 0 {
		return r.runRound(ctx, steps)
	}

	if _, err := r.driver.Withhold(ctx, Withheld{Shares: r.Plan.deferredShares, NATSConf: withheld.NATSConf}); err != nil {
		return err
	}
	if err := r.runRound(ctx, steps); err != nil {
		return err
	}

	r.Infof("Every node has the new accounts. Their shares follow in a second pass.")
	if _, err := r.driver.Withhold(ctx, withheld); err != nil {
		return err
	}
	var reloads []Step
	for _, s := range steps {
		reloads = append(reloads, Step{Node: s.Node, Reload: !s.Behind, Behind: s.Behind})
	}
	return r.runRound(ctx, reloads)
}

// runRound installs the files on all nodes, and then activates them. It reloads servers, revives failed ones, starts a
// joining node, restarts the other nodes one at a time, and waits for new certificates to be served.
func (r *Rollout) runRound(ctx context.Context, steps []Step) error {
	if err := r.driver.Install(ctx); err != nil {
		return err
	}

	// Reloads come first. They take only seconds, so the servers' configurations differ only briefly.
	if err := r.forEach(ctx, steps, func(s Step) bool { return s.Reload || s.installsOwnFiles }, r.reloadIfPlanned); err != nil {
		return err
	}
	if err := r.closeOutdatedLinks(ctx, steps); err != nil {
		return err
	}
	if err := r.reviveServers(ctx, steps); err != nil {
		return err
	}
	if err := r.forEach(ctx, steps, func(s Step) bool { return s.Joins }, r.join); err != nil {
		return err
	}
	if err := r.forEach(ctx, steps, Step.needsGate, r.restart); err != nil {
		return err
	}
	return r.forEach(ctx, steps, Step.servesNewCertificates, r.waitForCertificates)
}

// forEach calls do for the selected steps, in order. It stops at the first failure, because continuing could take a
// second node down.
func (r *Rollout) forEach(ctx context.Context, steps []Step, isSelected func(Step) bool, do func(context.Context, Step) error) error {
	for _, s := range steps {
		if !isSelected(s) {
			continue
		}
		if err := r.runStep(ctx, s, do); err != nil {
			return r.stoppedAt(s.Node, err)
		}
	}
	return nil
}

func (r *Rollout) runStep(ctx context.Context, s Step, do func(context.Context, Step) error) error {
	if p := r.facts.preset; p != nil {
		return p.around(ctx, s, func() error { return do(ctx, s) })
	}
	return do(ctx, s)
}

// reviveServers restarts the servers that a bad configuration file has stopped.
func (r *Rollout) reviveServers(ctx context.Context, steps []Step) error {
	var loads []*serverLoad
	for _, s := range steps {
		if s.revivesServer {
			loads = append(loads, &serverLoad{Rollout: r, host: r.hostOf(s), restart: s.Restart})
		}
	}

	// Start all of them before waiting for any, because none can become ready without a quorum.
	for _, phase := range []func(*serverLoad, context.Context) error{(*serverLoad).begin, (*serverLoad).confirm} {
		for _, load := range loads {
			if err := phase(load, ctx); err != nil {
				return r.stoppedAt(load.host.Name, load.explain(ctx, err))
			}
		}
	}
	return nil
}

func (r *Rollout) hostOf(s Step) *remote.Host { return r.facts.node(s.Node).Host }

// stoppedAt wraps err to say that the change stopped at node and is only partly applied. It keeps err's hint, and adds
// how to continue. The error of a rollback says all that already.
func (r *Rollout) stoppedAt(node string, err error) error {
	if _, isRollback := errors.AsType[*RolledBack](err); isRollback {
		return &clierr.OutcomeError{Err: err}
	}
	if p := r.facts.preset; p != nil {
		return p.stoppedAt(node, err)
	}
	return &clierr.OutcomeError{Err: bus.E(cmp.Or(bus.CodeOf(err), bus.Unavailable), "the change stopped at %s, "+
		"and has not been applied to all nodes: %w", node, err).
		WithHint("%s; then, to continue: %s", repairHint(node, err), bus.ShellLiteral(r.Repeat))}
}

// hasChange reports whether the plan has a change with the given effect on an item of the given kind.
func (r *Rollout) hasChange(kind applied.Kind, effect applied.Effect) bool {
	return slices.ContainsFunc(r.Plan.Changes, func(c applied.Change) bool { return c.Item.Kind() == kind && c.Effect == effect })
}

// repairHint returns err's hint, or else general advice to repair the node.
func repairHint(node string, err error) bus.ShellLiteral {
	if busErr := (*bus.Error)(nil); errors.As(err, &busErr) && busErr.Hint != "" {
		return bus.ShellLiteral(busErr.Hint)
	}
	return bus.ShellLiteral(bus.Command("repair %s", node))
}
