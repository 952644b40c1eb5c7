package rollout

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/natsd/stream"
)

// ApplyOptions specifies the files that the nodes should match. The inventory is taken from Files.
type ApplyOptions struct {
	Options
	Files   deploy.Options
	Sources deploy.Sources
	Lost    inventory.Node // the node that Files.Successor replaces

	Moves       bool // Lost may still be running, in which case it is stopped
	SkipsChecks bool // skip the checks of a joining node's host

	RestartsForSettings bool // an edited nats.conf is loaded by a restart, even if a reload seems enough
}

// ApplyRun is one run of `cluster apply`. It stores no progress: after an interruption, a new run plans whatever is
// left.
type ApplyRun struct {
	*HealthGate
	Plan    Plan
	Refusal error // why the plan must not be carried out, or nil

	options ApplyOptions
	staging *deploy.Staging
	facts   clusterFacts

	hasPassedDoctor bool // the doctor checks passed after the previous node loaded the edited nats.conf
}

// PlanApply compares the cluster with the operator's files, and plans what `cluster apply` has to do. It changes no
// node. If the plan isn't allowed, the result's Refusal says why. Call Close afterwards.
func PlanApply(ctx context.Context, c *term.Console, o ApplyOptions) (*ApplyRun, error) {
	staging, err := deploy.Prepare(ctx, c, o.Files, o.Sources)
	if err != nil {
		return nil, err
	}

	inv := staging.Inventory()
	gate := &HealthGate{Console: c, Options: o.Options, inventory: inv, endpoints: o.Endpoints.ForInventory(inv)}
	a := &ApplyRun{HealthGate: gate, options: o, staging: staging, Refusal: staging.Check(ctx)}
	if a.facts, err = a.gatherFacts(ctx); err != nil {
		a.Close()
		return nil, cmp.Or(a.Refusal, err) // prefer the refusal: outdated keys would explain a failed login
	}

	for _, n := range a.facts.nodes {
		if n.conf != nil && a.Refusal == nil {
			a.Refusal = staging.CheckServerConf(ctx, n.conf)
		}
	}

	// Don't let the readiness check fail on the certificate of a node whose address is changing.
	for _, n := range a.facts.nodes {
		if a.facts.isReaddressed(n) {
			gate.readdressed = n.Host.Name
		}
	}

	a.Plan, err = makePlan(a.facts)
	a.Refusal = cmp.Or(a.Refusal, err)
	if a.Refusal == nil {
		a.Refusal = a.checkNewAccounts(ctx)
	}
	return a, nil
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
	for _, n := range a.facts.nodes {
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
func (a *ApplyRun) AwaitsFinish() bool { return a.facts.level < stream.NewestLevel }

// WarnOfAccess prints warnings about side effects of the planned changes to shares (exports between
// accounts) that the operator may not expect.
func (a *ApplyRun) WarnOfAccess(ctx context.Context) {
	if a.facts.isClusterDown {
		return // the running accounts are unknown
	}

	added := a.facts.addedShares()

	// A new share may combine with another to let messages reach a third account. SharesNotIn returns the inventory's
	// shares without the added ones, that is, those that already exist.
	inventory.WarnOfIndirectShares(a.Console, inventory.SharesNotIn(added, a.inventory.Shares), added)

	// Sharing a consumer may let the other account delete messages, by acknowledging them.
	WarnOfDeletions(ctx, a.Console, a.endpoints, a.nodeNames(), added)
}

// WaitForGate waits until the cluster can spare the first node that the plan restarts. It doesn't wait if nothing
// restarts, or if a node joins or a failed server is revived, because those steps come before the restarts.
func (a *ApplyRun) WaitForGate(ctx context.Context) error {
	if i := slices.IndexFunc(a.Plan.Steps, Step.restarts); i >= 0 && a.facts.join == nil && !a.facts.hasBrokenServer() {
		return a.WaitUntilHealthy(ctx, a.Plan.Steps[i].Node)
	}
	return nil
}

// Run carries out the plan, and stops at the first node that fails. An edit of nats.conf is applied last, after all
// other changes.
func (a *ApplyRun) Run(ctx context.Context, lock remote.Lock) error {
	if err := a.prepareJoin(ctx, lock); err != nil {
		return err
	}

	steps, err := a.holdSettings(ctx) // leave the edit of nats.conf for rollOutSettings
	if err != nil {
		return err
	}

	// A share (an export between accounts) can be loaded only once every server has its accounts. If those are new,
	// withhold the share until a second round.
	needsSecondRound := len(a.Plan.deferredShares) > 0
	if needsSecondRound {
		if err := a.staging.Withhold(ctx, a.Plan.deferredShares); err != nil {
			return err
		}
	}
	if err := a.runRound(ctx, lock, steps); err != nil {
		return err
	}
	if needsSecondRound {
		a.Infof("Every node has the new accounts. Their shares follow in a second pass.")
		if err := a.loadDeferredShares(ctx, lock); err != nil {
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
	// Record that the nodes are up to date, except those that are down (Behind). Until then, the next run would resume
	// this run's changes.
	if err := a.staging.MarkCurrent(ctx, lock, a.Plan.Behind()...); err != nil {
		return &term.OutcomeError{Err: err}
	}
	return nil
}

// loadDeferredShares runs the second round of a change: it installs the configuration with the shares that were
// withheld, and reloads every server.
func (a *ApplyRun) loadDeferredShares(ctx context.Context, lock remote.Lock) error {
	if err := a.staging.Withhold(ctx, nil); err != nil { // withhold nothing
		return err
	}

	var reloads []Step
	for _, s := range a.Plan.Steps {
		reloads = append(reloads, Step{Node: s.Node, Reload: true})
	}
	return a.runRound(ctx, lock, reloads)
}

// runRound installs the staged files on all nodes, and then activates them. It reloads servers, revives failed ones,
// starts a joining node, restarts the other nodes one at a time, and waits for new certificates to be served.
func (a *ApplyRun) runRound(ctx context.Context, lock remote.Lock, steps []Step) error {
	if err := a.staging.Install(ctx, lock, a.Plan.Changes); err != nil {
		return err
	}
	// Reloads come first. They take only seconds, so the servers' configurations differ only briefly.
	for _, s := range steps {
		if s.Reload {
			if err := a.reload(ctx, lock, s); err != nil {
				return stoppedAt(s.Node, err)
			}
		}
	}
	if err := a.closeOutdatedLinks(ctx, steps); err != nil { // leaf node connections whose access has changed
		return err
	}

	if err := a.reviveServers(ctx, lock, steps); err != nil { // those that a bad configuration file has stopped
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
		if s.needsGate() { // the step restarts a node that may be serving
			if err := a.rollNode(ctx, a.newLoad(a.factsOf(s).Host, lock, s.edits()), "restart", s.Restart); err != nil {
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

// waitForCertificates waits until the node serves the certificates on its disk. The membership service can't be told to
// reload: it polls its certificate file.
func (a *ApplyRun) waitForCertificates(ctx context.Context, h *remote.Host) error {
	onDisk, err := readDiskCerts(ctx, h)
	if err != nil {
		return err
	}
	return pollUntilOK(ctx, certLoadTimeout, func(ctx context.Context) error { return checkServedCerts(ctx, a.inventory, h, onDisk) })
}

func (a *ApplyRun) factsOf(s Step) nodeFacts {
	return a.facts.nodes[slices.IndexFunc(a.facts.nodes, func(n nodeFacts) bool { return n.Host.Name == s.Node })]
}

// stoppedAt wraps err to say that the change stopped at node and is only partly applied. It keeps err's hint, and adds
// how to continue.
func stoppedAt(node string, err error) error {
	return &term.OutcomeError{Err: bus.E(cmp.Or(bus.CodeOf(err), bus.Unavailable), "the change stopped at %s, "+
		"and has not been applied to all nodes: %w", node, err).
		WithHint("%s; then, to continue: unibusctl cluster apply", repairHint(node, err))}
}

// repairHint returns err's hint, or else general advice to repair the node.
func repairHint(node string, err error) bus.ShellLiteral {
	if busErr := (*bus.Error)(nil); errors.As(err, &busErr) && busErr.Hint != "" {
		return bus.ShellLiteral(busErr.Hint)
	}
	return bus.ShellLiteral(bus.Command("repair %s", node))
}

// reload makes a node's server load its new files, and waits until the node is ready again. A reload of generated files
// doesn't take the node out of service, so only an edited local.conf needs a readiness check beforehand.
func (a *ApplyRun) reload(ctx context.Context, lock remote.Lock, s Step) error {
	h := a.factsOf(s).Host

	// If an account is being removed, check again that it has no streams, because an application may have created some
	// since the plan was made. That check is part of checkConfigOf.
	if a.hasChange(applied.Account, applied.Ends) {
		if _, err := a.checkConfigOf(ctx, h, "reload"); err != nil {
			return err
		}
	}

	load := a.newLoad(h, lock, s.edits())
	load.skipsReadiness = s.isDown // don't wait for a node that was already down
	if !load.isRoutine {
		if err := a.waitUntilSpareable(ctx, load); err != nil {
			return err
		}
	}

	switch err := load.run(ctx); {
	case load.wasRejected(err):
		return handleRejectedReload(ctx, load, err)
	case err != nil:
		return load.failure(ctx, err)
	}

	// After a change of keys or CAs, run the full readiness check, because only that tests whether users can still log
	// in. It can't pass while a node is down, so in that case it is enough that this node is ready.
	isAnyDown := slices.ContainsFunc(a.Plan.Steps, func(other Step) bool { return other.isDown })
	changesTrust := a.hasChange(applied.Key, applied.Alters) || a.hasChange(applied.CA, applied.Alters)
	if changesTrust && !isAnyDown {
		return a.WaitUntilHealthy(ctx, "" /* exceptNode */)
	}
	return nil
}

// waitUntilReady waits up to recoveryTimeout for the node to be ready. It returns "" on success, and otherwise the
// reason why it isn't.
func (g *HealthGate) waitUntilReady(ctx context.Context, h *remote.Host) string {
	ctx, cancel := context.WithTimeout(ctx, recoveryTimeout)
	defer cancel()
	for {
		if why := g.whyNotReady(ctx, h); why == "" || stream.Pause(ctx, gatePollInterval) != nil {
			return why
		}
	}
}

// hasChange reports whether the plan has a change with the given effect on an item of the given kind.
func (a *ApplyRun) hasChange(kind applied.Kind, effect applied.Effect) bool {
	return slices.ContainsFunc(a.Plan.Changes, func(c applied.Change) bool { return c.Item.Kind() == kind && c.Effect == effect })
}

// handleRejectedReload handles a server that has rejected a reload. It marks the node so that the next plan restarts
// its server, and returns the error for the operator. It doesn't restart the server now, because the operator has
// agreed only to a reload. The plan couldn't foresee the rejection, because the offending setting was already on the
// node's disk.
func handleRejectedReload(ctx context.Context, load *serverLoad, cause error) error {
	if _, err := load.lock.On(load.host).Change(ctx, "mark_due", deploy.ConfigMark); err != nil {
		return err
	}
	return bus.E(bus.Conflict, "the reload was rejected, perhaps because of a setting in the node's local.conf: %w. "+
		"The next unibusctl cluster apply will restart the server instead", load.explain(ctx, cause)).
		WithHint("check local.conf on %s", load.host.Name)
}

// reportAccounts tells the operator, after a change to shares or a new account, on which nodes the shares are in
// effect. It also warns if a new account was used before every node had loaded it.
func (a *ApplyRun) reportAccounts(ctx context.Context) {
	needsReport := func(c applied.Change) bool {
		return c.Item.Kind() == applied.Share || (c.Item.Kind() == applied.Account && c.Effect == applied.Adds)
	}
	if a.facts.isClusterDown || !slices.ContainsFunc(a.Plan.Changes, needsReport) {
		return
	}

	after, err := a.SurveyAccounts(ctx)
	if err != nil {
		after = bus.AppAccountList{Missing: a.nodeNames()} // treat every node as unconfirmed
	}
	reportShares(a.Console, a.nodeNames(), a.facts.accounts, after)

	for _, account := range after.Accounts {
		isNew := !slices.Contains(accountNames(a.facts.accounts), account.Name)

		// A server discards the subscriptions of an account that it doesn't have yet. The nodes are reloaded in order,
		// so all but the first may have done so.
		if isNew && account.Usage.Connections > 0 {
			a.Infof("WARNING: account %s accepted connections before every node had loaded it. Until those applications reconnect, "+
				"their subscriptions may miss messages published through these nodes: %s", account.Name, strings.Join(a.nodeNames()[1:], " and "))
		}
	}
}
