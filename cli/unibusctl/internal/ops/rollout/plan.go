package rollout

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/gate"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/account/applimit"
	"unibus.internal/internal/wording"
)

// getsPacing reports whether an upgrade brings connection pacing to the node. A package may have installed the unit already.
func (n NodeFacts) getsPacing() bool {
	return n.isPacingPending || (n.IsDeployed && slices.Contains(n.Files, "/usr/lib/systemd/system/unibus-pace.path"))
}

// Plan is what a rollout would do.
type Plan struct {
	Changes  []applied.Change `json:"changes"`
	Steps    []Step           `json:"nodes" doc:"What happens on each node, in order."`
	Warnings []string         `json:"warnings" doc:"Warnings about the change, such as which clients are disconnected."`
	Drift    []string         `json:"drift" doc:"Changes found on the nodes that weren't made with cluster apply."`

	Server *ServerVersions `json:"nats_server,omitempty" doc:"The running nats-server versions and the new one. Only present if the plan deploys binaries."`

	lostCopies     []string       // the streams that only a replaced node had
	deferredShares []bus.AppShare // loaded in a second round, once every server has their accounts
}

// Step is the part of a Plan for one node.
type Step struct {
	Node    string   `json:"node"`
	Files   []string `json:"files"`
	Reload  bool     `json:"reload"`
	Restart []string `json:"restart" doc:"The systemd units to restart."`
	Joins   bool     `json:"joins" doc:"True if the node starts empty and copies its data from the other nodes."`
	Why     string   `json:"why" doc:"Why the node's server must restart, or why it won't receive the change."`
	Behind  bool     `json:"behind" doc:"True if the node won't receive the change in this run."`

	// TriesSettings means that the node gets the edited nats.conf after all other changes, and is rolled back if its
	// server fails.
	TriesSettings bool `json:"tries_nats_conf,omitempty" doc:"True if the node gets an edited nats.conf after all other changes. It is rolled back if the server fails."`

	isDown         bool
	revivesServer  bool // its server has failed, so restarting it costs nothing
	loadsLocalConf bool // its running server loads an edited local.conf, which can't be rolled back
	loadsNATSConf  bool // its server loads an edited nats.conf in this round

	loadsUnseenFiles bool // its server loads files that couldn't be compared with the running ones
	installsOwnFiles bool // the preset installs files on the node when its turn comes
}

// edits returns the operator's edited files that the step's server loads for the first time.
func (s Step) edits() (names []string) {
	if s.loadsNATSConf {
		names = append(names, nodeconf.CommonFile)
	}
	if s.loadsLocalConf {
		names = append(names, localConfName)
	}
	return names
}

// needsGate reports whether the step restarts a node that may be serving, and so must wait for the readiness check.
func (s Step) needsGate() bool { return s.restarts() && !s.revivesServer }

func (s Step) restartsServer() bool { return slices.Contains(s.Restart, ServerUnit) }

func (s Step) loadsServerFiles() bool { return s.Reload || s.restartsServer() }

func (s Step) restarts() bool { return len(s.Restart) > 0 }

func (s Step) hasWork() bool { return len(s.Files) > 0 || s.Reload || s.Joins || s.restarts() }

// servesNewCertificates reports whether a running node gets a new certificate. A node that is down loads it when it
// starts.
func (s Step) servesNewCertificates() bool {
	return !s.isDown && slices.ContainsFunc(s.Files, isCertificate)
}

// HasWork reports whether the plan changes anything.
func (p Plan) HasWork() bool { return len(p.Changes) > 0 || slices.ContainsFunc(p.Steps, Step.hasWork) }

// IsHarmless reports whether the plan only adds things and raises limits, and neither restarts nor adds a node.
func (p Plan) IsHarmless() bool {
	isHarmful := func(c applied.Change) bool { return !c.IsHarmless() }
	disturbs := func(s Step) bool { return s.restarts() || s.Joins }
	return !slices.ContainsFunc(p.Changes, isHarmful) && !slices.ContainsFunc(p.Steps, disturbs)
}

// Behind returns the nodes that the plan can't update, because they are down.
func (p Plan) Behind() (names []string) {
	for _, s := range p.Steps {
		if s.Behind {
			names = append(names, s.Node)
		}
	}
	return names
}

// CheckDone returns an error if the plan, once carried out, must not be reported as complete because a node was down
// and missed it (is behind). With such a node, the result depends on the plan's changes:
//
//   - Some take something away, such as access. That is an error, because the node still allows it.
//   - All are harmless, which means that they only add things or raise limits. That is a success.
//   - There are none. That is an error too: the operator may be repeating an earlier run of the first kind, and the
//     node may still lack its changes.
func (p Plan) CheckDone() error {
	behind := strings.Join(p.Behind(), " and ")
	harmfulChanges := slices.DeleteFunc(slices.Clone(p.Changes), applied.Change.IsHarmless)
	const hint = "repeat the command when %s is back; if it is lost: unibusctl cluster replace %s HOST"

	switch {
	case behind == "":
		return nil
	case len(harmfulChanges) > 0:
		return bus.E(bus.Unavailable, "the change is not done yet: the other nodes were updated, but node %s lacks: %s",
			behind, strings.Join(applied.Texts(harmfulChanges), "; ")).
			WithHint(hint, p.Behind()[0], p.Behind()[0])
	case len(p.Changes) == 0:
		return bus.E(bus.Unavailable, "could not confirm that %s is up to date. The other nodes match your configuration files",
			behind).WithHint(hint, p.Behind()[0], p.Behind()[0])
	}
	return nil
}

// Terms returns the facts that the operator agrees to besides the plan's changes: the streams that are lost, and each
// node's files and restarts. It leaves out the numbers of clients.
func (p Plan) Terms() []string {
	terms := slices.Clone(p.lostCopies)
	for _, s := range p.Steps {
		terms = append(terms, fmt.Sprint(s.Node, s.Behind, s.Files, s.Restart))
	}
	return terms
}

// makePlan chooses the least disruptive action for each node, and collects the warnings for the operator. If the plan
// isn't allowed, it returns an error along with the plan, which then shows what was rejected.
func makePlan(facts clusterFacts) (Plan, error) {
	if facts.preset != nil {
		return facts.presetPlan(), nil
	}

	plan := Plan{Changes: append([]applied.Change{}, facts.Changes...), Warnings: []string{}, Drift: []string{}}
	plan.deferredShares = facts.deferredShares()

	plan.Server = facts.serverVersions()
	plan.Warnings = append(plan.Warnings, facts.clusterWarnings(plan.Server)...)
	if facts.join != nil { // a new node joins the cluster in this run
		plan.Warnings = append(plan.Warnings, facts.join.warnings()...)
		plan.lostCopies = slices.Sorted(slices.Values(facts.join.lostCopies)) // the streams that only the replaced node had
	}

	// Plan each node's step. refusal keeps the first reason why a step isn't allowed.
	var refusal error
	for _, n := range facts.Nodes {
		// If a node joins, adjust makes its step a first start, and may add a restart of the other nodes' auth
		// services.
		step := facts.join.adjust(n, facts.planNode(n))

		// A node that is down goes first if its step may bring it back, by a restart or an edited nats.conf
		// (TriesSettings). The cluster can do without another node only once this one is back.
		if step.isDown && (step.restarts() || step.TriesSettings) {
			plan.Steps = slices.Insert(plan.Steps, 0, step)
		} else {
			plan.Steps = append(plan.Steps, step)
		}
		plan.Warnings = append(plan.Warnings, facts.nodeWarnings(n, step)...)
		plan.Drift = append(plan.Drift, facts.driftOf(n, step)...)
		refusal = cmp.Or(refusal, facts.checkNode(n, step))
	}

	// Return the first reason to reject the plan.
	return plan, cmp.Or(facts.checkJoin(), facts.checkMembers(), facts.checkAddresses(), refusal,
		facts.checkLocalConfEdits(plan), facts.checkWithNodesDown(plan), facts.checkLeafNodeSettings())
}

// clusterWarnings returns the warnings that concern no single node. versions is nil unless nats-server may change.
func (f clusterFacts) clusterWarnings(versions *ServerVersions) []string {
	warnings := slices.Concat(f.accountWarnings(), f.siteWarnings())
	if versions != nil {
		warnings = append(warnings, versions.warnings()...)
	}

	// Pacing is a firewall rule that slows down new connections during an overload.
	if f.inventory.AllowsPacing() && slices.ContainsFunc(f.Nodes, NodeFacts.getsPacing) {
		warnings = append(warnings, inventory.PacingNote)
	}
	if f.isClusterDown {
		warnings = append(warnings, "the cluster is down, so this plan was checked only against the nodes' disks, and is audited afterwards")
	}
	return warnings
}

func (f clusterFacts) hasBrokenServer() bool {
	return slices.ContainsFunc(f.Nodes, func(n NodeFacts) bool { return n.IsBroken })
}

// addedShares returns the shares (exports between accounts) that the rollout adds, or nil if the running ones are
// unknown.
func (f clusterFacts) addedShares() []bus.AppShare {
	switch {
	case f.isClusterDown, f.accountsErr != nil:
		return nil
	case f.preset != nil:
		return f.stagedShares()
	}
	return inventory.SharesNotIn(sharesAnywhere(f.accounts), f.inventory.Shares)
}

// deferredShares returns the added shares whose accounts aren't on every server yet.
func (f clusterFacts) deferredShares() []bus.AppShare {
	return slices.DeleteFunc(f.addedShares(), func(s bus.AppShare) bool { return checkShareOrder([]bus.AppShare{s}, f.accounts) == nil })
}

// planNode decides what one node needs: a restart of some units, a reload of its server, or only new files. If its
// server doesn't respond and isn't going to be restarted, the node is marked as Behind.
func (f clusterFacts) planNode(n NodeFacts) Step {
	step := Step{
		Node: n.Host.Name, Files: append([]string{}, n.Files...), Restart: f.unitsToRestart(n), Why: f.whyServerRestarts(n),
		TriesSettings: n.OutdatedNATSConf != nil, isDown: n.DownReason != "", revivesServer: n.IsBroken,
	}

	switch {
	case slices.Contains(step.Restart, ServerUnit): // the restart loads everything
	case !n.isAnswering(): // the server doesn't respond
		step.Behind = true
		step.Why = n.DownReason
	default:
		step.Reload = n.hasOldConfig() || n.hasStaleCerts || slices.ContainsFunc(n.Files, isServerCertificate)
	}
	step.loadsLocalConf = n.IsLocalConfEdited && (step.Reload || step.restartsServer())
	return step
}

func (n NodeFacts) hasOldConfig() bool { return configDigest(n.Running) != n.Trial.Digest }

// hasRestartMark reports whether this run's files, or an earlier run, have marked something on the node for a restart.
// mark is a unit's name, or deploy.ConfigMark for a server configuration that can't be reloaded.
func (n NodeFacts) hasRestartMark(mark string) bool {
	return slices.Contains(n.Restarts, mark) || slices.Contains(n.pendingRestarts, mark)
}

// whyServerRestarts returns the most important reason to restart a node's nats-server, for the operator, or "".
func (f clusterFacts) whyServerRestarts(n NodeFacts) string {
	leafReason := f.whyLeafRestart(n)
	missedAccount := f.missedAccount(n.Host.Name)
	switch {
	case n.IsBroken:
		return "its server is not working with the files that it has now"
	case f.isReaddressed(n):
		return "its address has changed in the inventory, and it doesn't answer at the new one yet"
	case leafReason != "":
		return leafReason
	case missedAccount != "":
		return fmt.Sprintf("account %s was in use before this node had it", missedAccount)
	case n.hasOldConfig() && n.hasRestartMark(deploy.ConfigMark):
		return cmp.Or(n.Trial.WhyRestart, "a reload cannot load the new configuration")
	case n.OutdatedNATSConf != nil && f.restartsForSettings:
		return "--restart was given"
	}
	return ""
}

// unitsToRestart returns the node's units that must restart. If there are any, it includes the stopped ones, because the
// readiness check waits for the whole node.
func (f clusterFacts) unitsToRestart(n NodeFacts) []string {
	needsRestart := func(u remote.Unit) bool {
		isStale := u.StaleReason != "" && (u.StaleReason != "program" || f.InstallsPrograms) // "program" means that the binary has changed
		return isStale || n.hasRestartMark(u.Name) || (u.Name == ServerUnit && f.whyServerRestarts(n) != "")
	}

	units := []string{}
	if !slices.ContainsFunc(n.Units, needsRestart) {
		return units
	}
	for _, u := range n.Units {
		if needsRestart(u) || u.State != "active" {
			units = append(units, u.Name)
		}
	}
	return units
}

func isCertificate(name string) bool { return slices.Contains(pki.CertificateFiles(), name) }

func isServerCertificate(name string) bool { return isCertificate(name) && pki.IsReadByServer(name) }

// missedAccount returns an account that is already in use on other nodes but missing on this one, or "". The node then
// needs a restart, because a reload wouldn't bring it the account's existing subscriptions: see lateAccounts.
func (f clusterFacts) missedAccount(node string) bus.AppAccount {
	for _, a := range f.accounts.Accounts {
		_, isKept := f.inventory.Account(a.Name)
		isInUse := a.Usage.Connections > 0 || len(a.Streams) > 0 || len(a.Shares) > 0
		if isKept && isInUse && slices.Contains(a.MissingOn, node) {
			return a.Name
		}
	}
	return ""
}

// unrequestedUpgrades returns the node's units whose restart would start a different binary, although neither this run
// nor an earlier one asked for that.
func (f clusterFacts) unrequestedUpgrades(n NodeFacts) []string {
	return slices.DeleteFunc(slices.Clone(n.unitsWithNewBinary),
		func(unit string) bool { return f.InstallsPrograms || slices.Contains(n.pendingRestarts, unit) })
}

// driftOf describes the files and binaries that were changed on a node outside `cluster apply`.
func (f clusterFacts) driftOf(n NodeFacts, step Step) (drift []string) {
	if len(n.Drifted) > 0 {
		text := fmt.Sprintf("%s was changed outside cluster apply: %s", n.Host.Name, nodes.NameFirst(n.Drifted, len(n.Drifted)))
		if !slices.ContainsFunc(n.Drifted, func(file string) bool { return !strings.HasPrefix(file, "/usr/") }) {
			text += ". This is expected if you have installed the unibus package there"
		}
		drift = append(drift, text)
	}
	if step.loadsLocalConf {
		drift = append(drift, n.Host.Name+" has an edited local.conf, which its server has not loaded yet")
	}
	if units := f.unrequestedUpgrades(n); len(units) > 0 {
		drift = append(drift, fmt.Sprintf("%s has other programs on its disk than it runs, which only --programs changes: %s",
			n.Host.Name, strings.Join(units, ", ")))
	}
	return drift
}

// accountWarnings warns about removed accounts that still have connections, and about limits that are lowered below an
// account's current usage.
func (f clusterFacts) accountWarnings() (warnings []string) {
	for _, a := range f.accounts.Accounts {
		wanted, isKept := f.inventory.Account(a.Name)
		if !isKept {
			if a.Usage.Connections > 0 {
				warnings = append(warnings, fmt.Sprintf("account %s loses its %s", a.Name, wording.Pluralize(a.Usage.Connections, "connection")))
			}
			continue
		}

		for _, limit := range applimit.Of(wanted.Limits) {
			before := limit.Get(a.Limits)
			after := limit.Get(wanted.Limits)
			isLowered := after < before || (limit.IsOptional() && before == 0) // an optional limit of 0 was unset
			if isLowered && after < limit.Get(a.Usage) {
				warnings = append(warnings, fmt.Sprintf("account %s uses more %s than its new limit: %s", a.Name, limit.Key, limit.WhenExceeded))
			}
		}
	}
	return warnings
}

// nodeWarnings returns the warnings for one node, including which of its clients the step disconnects.
func (f clusterFacts) nodeWarnings(n NodeFacts, step Step) []string {
	warnings := slices.Clone(n.warnings)
	warnf := func(format string, args ...any) {
		warnings = append(warnings, fmt.Sprintf(format, args...))
	}

	connections := wording.Pluralize(n.clients, "connection")
	switch {
	case !n.isAnswering(): // the server doesn't respond, so its clients are unknown
	case slices.Contains(step.Restart, ServerUnit):
		warnf("%s closes its %s for the restart; clients move to the other nodes", step.Node, connections)
		warnings = slices.Concat(warnings, gate.OutageWarnings(f.accounts, step.Node), gate.MemoryWarnings(f.accounts, step.Node))
	case n.Trial.ClosesAllClients:
		warnf("%s closes its %s at the reload; clients reconnect", step.Node, connections)
	case slices.Contains(step.Restart, "unibus-membership"):
		warnf("%s closes its connections to the API and over WebSocket; clients move to the other nodes", step.Node)
	}

	// Trial reports the limits that the new configuration lowers: max_payload and max_connections.
	if limit := n.Trial.LowerPayload; limit > 0 {
		warnf("%s will disconnect each client that sends more than %s at once", step.Node, wording.FormatSize(int64(limit)))
	}
	if limit := n.Trial.LowerConnections; limit > 0 && limit < n.clients {
		warnf("%s closes %d of its %s, which are beyond max_connections", step.Node, n.clients-limit, connections)
	}
	return warnings
}
