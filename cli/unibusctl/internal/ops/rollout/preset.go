package rollout

import (
	"context"
	"errors"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/gate"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// preset holds the steps of a command that knows what each node needs, instead of leaving that to the planner. Such a
// command installs no configuration: the servers load whatever is on their disks.
type preset struct {
	steps []Step // in order; the nodes without a step are left alone
	gate  presetGate
	log   *operation.Log // identifies the operator in the record of a rollback

	usesSSH bool // otherwise the servers can only be reloaded, over NATS

	// around is called for each step, and must call do to carry it out.
	around func(ctx context.Context, s Step, do func() error) error

	// stoppedAt returns the error for the operator after a step has failed.
	stoppedAt func(node string, err error) error
}

// presetGate is what a preset's reloads wait for, before and after each one.
type presetGate int

const (
	allReady   presetGate = iota // every node is ready
	allHealthy                   // the full readiness check, as for a restart
	noGate                       // nothing, because no client trusts the nodes until they have reloaded
)

// presetDriver is the [Driver] of a preset.
type presetDriver struct {
	Files
	Services
	facts Facts
}

func (d presetDriver) Facts(context.Context) (Facts, error) { return d.facts, nil }

// planPreset returns the rollout that carries out p on the given nodes.
func planPreset(ctx context.Context, g *gate.Gate, all []NodeFacts, p *preset) (*presetRun, error) {
	files := &stagedFiles{nodes: all, backupID: remote.BackupID(g.Now())}
	for _, n := range all {
		files.hosts = append(files.hosts, n.Host)
	}

	var services Services = &files.sshServices
	if !p.usesSSH {
		services = natsServices{g.Reach}
	}
	r, err := New(ctx, g, presetDriver{files, services, Facts{Nodes: all, preset: p}})
	if err != nil {
		return nil, err
	}
	if r.Refusal == nil && len(r.Plan.deferredShares) > 0 {
		r.Refusal = files.checkCanWithhold(r.Plan.deferredShares)
	}
	return &presetRun{Rollout: r, files: files}, nil
}

// presetRun is the rollout of a preset.
type presetRun struct {
	*Rollout
	files *stagedFiles
}

// run carries out the plan. After a failure, the nodes' disks are as they were, except that they lose an edit of
// nats.conf that was rolled back: it would stop each server at its next start.
func (p *presetRun) run(ctx context.Context, lock remote.Lock) error {
	p.files.lock = lock
	err := p.Run(ctx)

	ctx = context.WithoutCancel(ctx)
	undone, isRolledBack := errors.AsType[*RolledBack](err)
	if !isRolledBack {
		return errors.Join(err, p.files.finish(ctx))
	}
	if finishErr := p.withdrawNATSConf(ctx, undone); finishErr != nil {
		return &clierr.OutcomeError{Err: p.unfinishedRollback(undone.Node, undone.cause, finishErr)}
	}
	return err
}

// withdrawNATSConf takes a failed edit of nats.conf off the nodes that don't run it, and out of the cluster's record.
func (p *presetRun) withdrawNATSConf(ctx context.Context, undone *RolledBack) error {
	for _, n := range p.facts.Nodes {
		if n.OutdatedNATSConf != nil && !slices.Contains(undone.EditedNodes, n.Host.Name) {
			p.files.restored = append(p.files.restored, n.Host.Name)
		}
	}
	if err := p.files.finish(ctx); err != nil {
		return err
	}

	o := deploy.Options{Inventory: p.Inventory, SSHConfig: p.Access.SSHConfig, Operator: p.facts.preset.log.Operator(ctx)}
	return deploy.RecordRestoredNATSConf(ctx, p.Console, o, p.files.lock, *p.facts.node(undone.Node).OutdatedNATSConf)
}

// examineStaged checks the nats-server files on a node's disk, which its server is about to load. It returns them with
// what the server runs now.
func examineStaged(ctx context.Context, g *gate.Gate, h *remote.Host) (n NodeFacts, err error) {
	n.Host = h
	if n.conf, n.Running, err = g.ReadServerConf(ctx, h); err != nil || n.conf == nil {
		return n, err
	}
	n.IsLocalConfEdited = n.conf.IsLocalConfEdited
	if slices.Contains(n.conf.Edits(), nodeconf.CommonFile) {
		n.OutdatedNATSConf = new(n.conf.LoadedNATSConf())
	}
	return n, nil
}

// presetPlan returns the plan with the preset's steps. It leaves it to the gate to decide whether the cluster can spare
// each node.
func (f clusterFacts) presetPlan() Plan {
	plan := Plan{Steps: slices.Clone(f.preset.steps)}
	reloads := 0
	for i, s := range plan.Steps {
		if s.Reload {
			reloads++
		}
		if s.loadsServerFiles() {
			n := f.node(s.Node)
			s.loadsNATSConf = n.OutdatedNATSConf != nil
			s.loadsLocalConf = n.IsLocalConfEdited
			s.loadsUnseenFiles = n.conf == nil || !n.isAnswering()
			plan.Steps[i] = s
		}
	}

	// The order of accounts and shares matters only for a reload. A restarted server gets new routes, over which the
	// others announce all their subscriptions again.
	if reloads == len(f.Nodes) {
		plan.deferredShares = f.deferredShares()
	}
	return plan
}

// stagedShares returns the shares that the servers gain by loading their files in the preset's steps.
func (f clusterFacts) stagedShares() (added []bus.AppShare) {
	for _, s := range f.preset.steps {
		if n := f.node(s.Node); n.conf != nil {
			addedOnNode := inventory.SharesNotIn(sharesOn(f.accounts, s.Node), nodeconf.DeclaredShares(n.conf.Files()))
			added = append(added, inventory.SharesNotIn(added, addedOnNode)...)
		}
	}
	return added
}

// checkStagedAccounts returns an error if the files on the nodes' disks would remove an account that has streams, add
// one that old credentials would open, or add a share too early.
func (r *Rollout) checkStagedAccounts(ctx context.Context) error {
	if r.facts.accountsErr != nil { // the readiness check reports the problem, and each step checks again
		return nil
	}
	for _, s := range r.Plan.Steps {
		n := r.facts.node(s.Node)
		if n.conf == nil {
			continue
		}
		if err := r.checkAccountsOn(ctx, n.Host, r.facts.accounts); err != nil {
			return err
		}
		if s.Reload && len(r.Plan.deferredShares) == 0 {
			if err := checkShareOrderOn(ctx, n.Host, r.facts.accounts); err != nil {
				return err
			}
		}
	}
	return nil
}
