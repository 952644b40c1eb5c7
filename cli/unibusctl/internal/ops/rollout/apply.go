package rollout

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

// ApplyOptions name the files that the nodes are to match. The inventory is that of Files.
type ApplyOptions struct {
	Options
	Files   deploy.Options
	Sources deploy.Sources
	Lost    inventory.Node // the node that Files.Successor replaces

	Moves       bool // Lost may still run, and is then stopped
	SkipsChecks bool // of the machine that joins

	RestartsForSettings bool // an edited nats.conf is loaded by a restart, even if a reload seems enough
}

// Application is one run of `cluster apply`. It stores no progress: a run after an interruption plans what is left.
type Application struct {
	*healthGate
	Plan    Plan
	Refusal error // why the plan may not be carried out, or nil

	options ApplyOptions
	staging *deploy.Staging
	facts   clusterFacts

	hasPassedDoctor bool // after the previous node loaded the edited nats.conf
}

// PlanApply compares the cluster with the files, and changes no node. Call Close afterwards.
func PlanApply(ctx context.Context, c *term.Console, o ApplyOptions) (*Application, error) {
	staging, err := deploy.Prepare(ctx, c, o.Files, o.Sources)
	if err != nil {
		return nil, err
	}
	inv := staging.Inventory()
	gate := &healthGate{Console: c, Options: o.Options, inventory: inv, endpoints: o.Endpoints.ForInventory(inv)}
	a := &Application{healthGate: gate, options: o, staging: staging, Refusal: staging.Check(ctx)}
	if a.facts, err = a.gatherFacts(ctx); err != nil {
		a.Close()
		return nil, cmp.Or(a.Refusal, err) // outdated keys explain a failed login
	}
	for _, n := range a.facts.nodes {
		if a.facts.isReaddressed(n) {
			gate.readdressed = n.Host.Name
		}
	}
	a.Plan, err = makePlan(a.facts)
	a.Refusal = cmp.Or(a.Refusal, err)
	return a, nil
}

// Close removes the temporary files.
func (a *Application) Close() { a.staging.Close() }

// Record returns the newest record, or nil.
func (a *Application) Record() *applied.Record { return a.staging.Record() }

// IsOnlyEdit reports whether the plan holds nothing but an edit, or the rest of that edit's interrupted run.
func (a *Application) IsOnlyEdit(edit applied.Edit) bool {
	return len(a.Plan.Drift) == 0 && len(edit.Others(a.Plan.Changes)) == 0
}

// Terms returns what consent to the plan covers, beyond its changes, whose texts leave out secrets and commands.
func (a *Application) Terms() []string { return append(a.Plan.Terms(), a.staging.Digest()) }

// Versions returns the releases that the nodes have on their disks.
func (a *Application) Versions() (versions []string) {
	for _, n := range a.facts.nodes {
		if n.Version != "" && !slices.Contains(versions, n.Version) {
			versions = append(versions, n.Version)
		}
	}
	return versions
}

// IsClusterStopped reports whether the plan repairs a cluster without a quorum, whose audit log cannot be written beforehand.
func (a *Application) IsClusterStopped() bool { return a.facts.isStopped }

// AwaitsFinish reports whether the cluster still writes the format of an earlier release.
func (a *Application) AwaitsFinish() bool { return a.facts.level < stream.NewestLevel }

// WarnOfAccess says what added and removed accounts inherit and leave, and what new shares allow beyond their rows.
func (a *Application) WarnOfAccess(ctx context.Context) {
	if a.facts.isStopped {
		return
	}
	var changes AccountChanges
	changes.note(accountNames(a.facts.accounts), a.inventory.AccountNames())
	for _, n := range a.facts.nodes {
		changes.Stored = append(changes.Stored, n.Streams...)
	}
	WarnOfLeftovers(ctx, a.Console, a.Live, a.endpoints, changes)
	added := a.facts.addedShares()
	inventory.WarnOfIndirectShares(a.Console, inventory.SharesNotIn(added, a.inventory.Shares), added)
	WarnOfDeletions(ctx, a.Console, a.endpoints, a.nodeNames(), added)
}

// WaitForGate returns an error if the plan restarts something, and the cluster cannot spare the first node.
func (a *Application) WaitForGate(ctx context.Context) error {
	if i := slices.IndexFunc(a.Plan.Steps, Step.restarts); i >= 0 && a.facts.join == nil && !a.facts.hasBrokenServer() { // these come first
		return a.waitUntilHealthy(ctx, a.Plan.Steps[i].Node)
	}
	return nil
}

// Run carries out the plan. It stops at the first node that fails.
func (a *Application) Run(ctx context.Context, lock remote.Lock) error {
	if err := a.prepareJoin(ctx, lock); err != nil {
		return err
	}
	steps, err := a.holdSettings(ctx)
	if err != nil {
		return err
	}
	hasTwoRounds := len(a.Plan.lateShares) > 0
	if hasTwoRounds {
		if err := a.staging.Withhold(ctx, a.Plan.lateShares); err != nil {
			return err
		}
	}
	if err := a.runRound(ctx, lock, steps); err != nil {
		return err
	}
	if hasTwoRounds {
		a.Infof("Every node has the new accounts. Their shares follow in a second pass.")
		if err := a.loadLateShares(ctx, lock); err != nil {
			return err
		}
	}
	a.reportAccounts(ctx)
	a.warnOfClosedLeafPorts(ctx)
	if err := a.finishJoin(ctx, lock); err != nil {
		return err
	}
	if err := a.rollOutSettings(ctx, lock, steps); err != nil {
		return err
	}
	// Until this mark, the next run takes up the changes of this one.
	if err := a.staging.MarkCurrent(ctx, lock, a.Plan.Behind()...); err != nil {
		return &term.OutcomeError{Err: err}
	}
	return nil
}

func (a *Application) loadLateShares(ctx context.Context, lock remote.Lock) error {
	if err := a.staging.Withhold(ctx, nil); err != nil {
		return err
	}
	var reloads []Step
	for _, s := range a.Plan.Steps {
		reloads = append(reloads, Step{Node: s.Node, Reload: true})
	}
	return a.runRound(ctx, lock, reloads)
}

func (a *Application) runRound(ctx context.Context, lock remote.Lock, steps []Step) error {
	if err := a.staging.Install(ctx, lock, a.Plan.Changes); err != nil {
		return err
	}
	// Reloads come first: they take seconds, so that the servers differ only briefly.
	for _, s := range steps {
		if s.Reload {
			if err := a.reload(ctx, lock, s); err != nil {
				return stoppedAt(s.Node, err)
			}
		}
	}
	if err := a.closeOutdatedLinks(ctx, steps); err != nil {
		return err
	}
	if err := a.reviveServers(ctx, lock, steps); err != nil {
		return err
	}
	for _, s := range steps {
		if s.Joins {
			if err := a.join(ctx, lock, a.factsOf(s).Host); err != nil {
				return stoppedAt(s.Node, err)
			}
		}
	}
	for _, s := range steps {
		if s.needsGate() {
			if err := a.rollNode(ctx, lock, a.factsOf(s).Host, "restart", s.Restart); err != nil {
				return stoppedAt(s.Node, err)
			}
		}
	}
	for _, s := range steps {
		if s.servesNewCertificates() {
			if err := a.waitForCertificates(ctx, a.factsOf(s).Host); err != nil {
				return stoppedAt(s.Node, err)
			}
		}
	}
	return nil
}

// waitForCertificates waits for the membership service, which neither a reload nor a signal reaches: it polls its certificate's file.
func (a *Application) waitForCertificates(ctx context.Context, h *remote.Host) error {
	onDisk, err := readDiskCerts(ctx, h)
	if err != nil {
		return err
	}
	return waitForCertLoad(ctx, func(ctx context.Context) error { return checkServedCerts(ctx, a.inventory, h, onDisk) })
}

func (a *Application) factsOf(s Step) nodeFacts {
	return a.facts.nodes[slices.IndexFunc(a.facts.nodes, func(n nodeFacts) bool { return n.Host.Name == s.Node })]
}

func stoppedAt(node string, err error) error {
	first := bus.Command("repair %s", node)
	if known := (*bus.Error)(nil); errors.As(err, &known) && known.Hint != "" {
		first = known.Hint
	}
	return &term.OutcomeError{Err: bus.E(cmp.Or(bus.CodeOf(err), bus.Unavailable), "the change stopped at %s, "+
		"and has not been applied to all nodes: %w", node, err).
		WithHint("%s; then, to continue: unibusctl cluster apply", bus.ShellLiteral(first))}
}

// reload makes a server load its files, and waits until its node serves with them. A reload takes no node away, so it needs no gate.
func (a *Application) reload(ctx context.Context, lock remote.Lock, s Step) error {
	h := a.factsOf(s).Host
	if a.changes(applied.Account, applied.Ends) { // programs may have created streams since the plan
		if _, err := a.checkConfigOf(ctx, h, "reload"); err != nil {
			return err
		}
	}
	a.Infof("%s: reload", h.Name)
	if err := a.loadFiles(ctx, lock, h); err != nil || s.isDown {
		return err
	}
	isAnyDown := slices.ContainsFunc(a.Plan.Steps, func(other Step) bool { return other.isDown })
	changesTrust := a.changes(applied.Key, applied.Alters) || a.changes(applied.CA, applied.Alters)
	if changesTrust && !isAnyDown { // only the gate tries whether users can still log in
		return a.waitUntilHealthy(ctx, "")
	}
	if why := a.waitUntilReady(ctx, h); why != "" {
		return bus.E(bus.Unavailable, "after the reload %s", why).WithHint("on %s: journalctl -u 'unibus-*'", h.Name)
	}
	return nil
}

// waitUntilReady returns "" once the node serves, or the reason why it has not in time.
func (g *healthGate) waitUntilReady(ctx context.Context, h *remote.Host) string {
	ctx, cancel := context.WithTimeout(ctx, recoveryTimeout)
	defer cancel()
	for {
		if why := g.whyNotReady(ctx, h); why == "" || stream.Pause(ctx, gatePollInterval) != nil {
			return why
		}
	}
}

func (a *Application) changes(kind applied.Kind, effect applied.Effect) bool {
	return slices.ContainsFunc(a.Plan.Changes, func(c applied.Change) bool { return c.Item.Kind() == kind && c.Effect == effect })
}

// loadFiles reloads a server, and waits until it reports the configuration on its disk.
func (a *Application) loadFiles(ctx context.Context, lock remote.Lock, h *remote.Host) error {
	reach := a.endpoints
	reach.NATS = []string{h.NATSURL()}
	dialCtx, cancel := context.WithTimeout(ctx, reloadTimeout)
	nc, err := reach.DialSys(dialCtx) // beforehand, because a reload refuses the logins that it interrupts
	cancel()
	if err != nil {
		return err
	}
	defer nc.Close()
	readVarz := func() (sys.Varz, error) {
		if !nc.IsConnected() {
			return reach.VarzOf(ctx, h.Node)
		}
		ctx, cancel := context.WithTimeout(ctx, reloadTimeout/3)
		defer cancel()
		return sys.RequestVarz(ctx, nc, nc.ConnectedServerId())
	}
	output, err := lock.On(h).Change(ctx, "reload")
	if err != nil {
		return err
	}
	for deadline := a.Now().Add(reloadTimeout); ; {
		varz, err := readVarz()
		switch {
		case err == nil && configDigest(varz) == output.Get("config"):
			return nil
		case a.Now().Before(deadline):
		case err != nil:
			return err
		default:
			return refusedReload(ctx, lock, h)
		}
		if err := stream.Pause(ctx, recoveryPollInterval); err != nil {
			return err
		}
	}
}

// refusedReload makes the next plan restart the server. This plan could not foresee that, because the setting was on the disk
// already, and nobody has agreed to a restart yet.
func refusedReload(ctx context.Context, lock remote.Lock, h *remote.Host) error {
	if _, err := lock.On(h).Change(ctx, "mark_due", deploy.ConfigMark); err != nil {
		return err
	}
	return bus.E(bus.Conflict, "nats-server rejected the reload, perhaps because of a setting in the node's local.conf. "+
		"The next unibusctl cluster apply will restart the server instead").
		WithHint("to see why, run on %s: journalctl -u unibus-nats", h.Name)
}

func (a *Application) reportAccounts(ctx context.Context) {
	isNews := func(c applied.Change) bool {
		return c.Item.Kind() == applied.Share || (c.Item.Kind() == applied.Account && c.Effect == applied.Adds)
	}
	if a.facts.isStopped || !slices.ContainsFunc(a.Plan.Changes, isNews) {
		return
	}
	after, err := a.surveyAccounts(ctx)
	if err != nil {
		after = bus.AppAccountList{Missing: a.nodeNames()}
	}
	reportShares(a.Console, a.nodeNames(), a.facts.accounts, after)
	for _, account := range after.Accounts {
		isNew := !slices.Contains(accountNames(a.facts.accounts), account.Name)
		if isNew && account.Usage.Connections > 0 { // see lateAccounts
			a.Infof("WARNING: account %s accepted connections before every node had loaded it. Until those applications reconnect, "+
				"their subscriptions may miss messages published through these nodes: %s", account.Name, strings.Join(a.nodeNames()[1:], " and "))
		}
	}
}
