package rollout

import (
	"cmp"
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
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/wording"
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

// reloadStaged reloads a server with files that the plan didn't install. What the reload has changed is known only
// afterwards, so it compares the cluster with how it was before.
func (r *Rollout) reloadStaged(ctx context.Context, s Step, load *serverLoad) error {
	before, err := r.observe(ctx, load.host)
	if err != nil {
		return err
	}
	if !s.loadsUnseenFiles {
		if err := r.checkReloadOn(ctx, load.host, before.accounts); err != nil {
			return err
		}
	}

	clients := r.watchClients(ctx, s.Node, before.servers)
	defer clients.stop()
	loadErr := r.loadByReload(ctx, s, load)
	varz, err := r.varzOf(ctx, load.host)
	if err != nil {
		return cmp.Or(loadErr, err)
	}

	// These checks apply even after a failure, which they may explain.
	linksErr := closeLinksSince(ctx, r.Console, r.Reach, before.varz, varz)
	if _, isRolledBack := errors.AsType[*RolledBack](loadErr); isRolledBack {
		return errors.Join(loadErr, linksErr)
	}
	if err := cmp.Or(linksErr, checkHarmfulReload(before.servers, s.Node, varz), loadErr); err != nil {
		return err
	}

	if err := r.waitAfterReload(ctx, load); err != nil {
		return err
	}
	r.reloaded = clients.waitForReturn(ctx, load.servingSince)
	return r.checkAccountsSince(ctx, s, before.accounts)
}

// waitAfterReload waits for the preset's gate after a node has reloaded.
func (r *Rollout) waitAfterReload(ctx context.Context, load *serverLoad) error {
	if r.facts.preset.gate == allHealthy {
		return r.waitUntilHealthyAfter(ctx, load)
	}
	return pollUntilOK(ctx, recoveryTimeout, r.Reach.AllReady)
}

// observation is what the servers report before a reload.
type observation struct {
	varz     sys.Varz // of the server that reloads
	servers  []sys.Server
	accounts bus.AppAccountList
}

func (r *Rollout) observe(ctx context.Context, h *remote.Host) (o observation, err error) {
	if o.varz, err = r.varzOf(ctx, h); err != nil {
		return o, err
	}
	if o.servers, err = listServers(ctx, r.Reach, len(r.facts.Nodes)); err != nil {
		return o, err
	}
	o.accounts, err = r.SurveyAccounts(ctx)
	return o, err
}

// checkAccountsSince reports what a step's reload has done to the server's accounts and shares. If its files couldn't be
// checked beforehand, a removed or reused account shows only now. It is then an error, so that no other node follows.
func (r *Rollout) checkAccountsSince(ctx context.Context, s Step, before bus.AppAccountList) error {
	after, err := r.SurveyAccounts(ctx)
	warnOfLateAccounts(r.Console, s.Node, before, after)
	if !s.loadsUnseenFiles { // the survey was needed only for the warning
		return nil
	}
	if err != nil {
		return err
	}

	inventory.WarnOfIndirectShares(r.Console, sharesAnywhere(before), sharesOn(after, s.Node))
	WarnOfDeletions(ctx, r.Console, r.Reach, r.NodeNames(), inventory.SharesNotIn(sharesAnywhere(before), sharesOn(after, s.Node)))
	if err := cmp.Or(checkNoAccountLost(s.Node, before, after), checkLoadedShares(s.Node, before, after)); err != nil {
		return err
	}
	return checkLoadedAccounts(ctx, r.Live, r.Reach, before, after)
}

// checkHarmfulReload returns an error if a reload has changed the node's cluster name or lowered its max_payload.
// nats-server applies both changes without a warning. A lower limit is taken to be intended if some server already had
// it. before lists all servers before the reload, and varz is from the node afterwards.
//
// These changes become visible only after the first node has reloaded. `config check --against` finds them earlier.
func checkHarmfulReload(before []sys.Server, node string, varz sys.Varz) error {
	lowestMaxPayload := 0
	for i, s := range before {
		if s.Name != node && s.Cluster != varz.Cluster.Name {
			return bus.E(bus.Conflict,
				"its cluster.name is %s now, and that of %s is %s, so the other servers will refuse routes from this node; change the name back",
				wording.Quote(varz.Cluster.Name), s.Name, wording.Quote(s.Cluster))
		}
		if i == 0 || s.MaxPayload < lowestMaxPayload {
			lowestMaxPayload = s.MaxPayload
		}
	}

	if varz.MaxPayload < lowestMaxPayload {
		return bus.E(bus.Conflict,
			"max_payload is %d now, not %d: the server will disconnect any client that sends a larger message; change it back, "+
				"or repeat the command to accept the lower limit",
			varz.MaxPayload, lowestMaxPayload)
	}
	return nil
}
