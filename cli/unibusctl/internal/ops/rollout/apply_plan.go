package rollout

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/applimit"
)

// clusterFacts is all that a plan is made from. The functions of this file do no I/O.
type clusterFacts struct {
	inventory        *inventory.Inventory
	changes          []applied.Change
	installsPrograms bool
	isStopped        bool // bad files have cost the quorum, so members and accounts are unknown

	restartsForSettings bool // see ApplyOptions

	level    stream.Level
	members  []string // the nodes that the servers count; nil if they cannot tell
	accounts bus.AppAccountList
	nodes    []nodeFacts
	join     *joinFacts // nil unless a machine is to become a node
}

// nodeFacts is what a node has on its disk, and what it runs.
type nodeFacts struct {
	deploy.NodeState
	whyDown string // empty if it serves, and ssh reaches it

	loadedDigest   string // of the configuration that its server runs; empty if that does not answer
	loaded         map[string]string
	runningVersion string // of its server
	clients        int
	hasStaleCerts  bool

	outdatedSettings *string // the nats.conf that its server runs, if that is not the wanted one
	isBroken         bool    // its server has failed, and a file that may be the cause is replaced

	units    []remote.Unit
	due      []string // the marks of earlier runs
	replaced []string // the units whose program on disk is not the one that runs
	warnings []string

	isPacingPending bool // see remote.ScriptOutput.IsPacingPending

	listening []int // the ports in use on its machine; known only if an account changes
}

// getsPacing reports whether an upgrade brings connection pacing to the node. A package may have installed the unit already.
func (n nodeFacts) getsPacing() bool {
	return n.isPacingPending || (n.IsDeployed && slices.Contains(n.Files, "/usr/lib/systemd/system/unibus-pace.path"))
}

// Plan is what `cluster apply` would do.
type Plan struct {
	Changes  []applied.Change `json:"changes"`
	Steps    []Step           `json:"nodes"`    // in their order
	Warnings []string         `json:"warnings"` // who is disconnected, and what is lost
	Drift    []string         `json:"drift"`    // what has changed on the nodes without a record

	Server *ServerVersions `json:"nats_server,omitempty"`

	lostCopies []string       // the streams that only a replaced node had
	lateShares []bus.AppShare // they are loaded once every server has their accounts
}

// Step is the part of a Plan for one node.
type Step struct {
	Node    string   `json:"node"`
	Files   []string `json:"files"`
	Reload  bool     `json:"reload"`
	Restart []string `json:"restart"`
	Joins   bool     `json:"joins"`  // it starts without data, and copies those of the others
	Why     string   `json:"why"`    // the reason for a restart of the server, or for Behind
	Behind  bool     `json:"behind"` // the node will not run the new configuration

	// TriesSettings says that the node gets the edited nats.conf after all other changes, and loses it again if its server fails.
	TriesSettings bool `json:"tries_nats_conf,omitempty"`

	isDown  bool
	revives bool // its server has failed, so its restart takes nothing away
}

func (s Step) needsGate() bool { return s.restarts() && !s.revives }

func (s Step) restartsServer() bool { return slices.Contains(s.Restart, natsUnit) }

func (s Step) restarts() bool { return len(s.Restart) > 0 }

func (s Step) hasWork() bool { return len(s.Files) > 0 || s.Reload || s.Joins || s.restarts() }

// servesNewCertificates reports whether a node that stays up gets a certificate. One that is down loads it at its start.
func (s Step) servesNewCertificates() bool {
	return !s.isDown && slices.ContainsFunc(s.Files, isCertificate)
}

// HasWork reports whether the cluster differs from the files in something that the plan mends.
func (p Plan) HasWork() bool { return len(p.Changes) > 0 || slices.ContainsFunc(p.Steps, Step.hasWork) }

// IsHarmless reports whether the plan only adds and raises, and disturbs nobody.
func (p Plan) IsHarmless() bool {
	isHarmful := func(c applied.Change) bool { return !c.IsHarmless() }
	disturbs := func(s Step) bool { return s.restarts() || s.Joins }
	return !slices.ContainsFunc(p.Changes, isHarmful) && !slices.ContainsFunc(p.Steps, disturbs)
}

// Behind returns the nodes that the plan does not reach.
func (p Plan) Behind() (names []string) {
	for _, s := range p.Steps {
		if s.Behind {
			names = append(names, s.Node)
		}
	}
	return names
}

// CheckDone returns an error if the plan, once it is carried out, may not be reported as done. Only a change that takes nothing away
// may leave a node behind. A run without changes may be the repetition of one that does.
func (p Plan) CheckDone() error {
	behind := strings.Join(p.Behind(), " and ")
	lacking := slices.DeleteFunc(slices.Clone(p.Changes), applied.Change.IsHarmless)
	const hint = "repeat the command when %s is back; if it is lost: unibusctl cluster replace %s HOST"
	switch {
	case behind == "":
		return nil
	case len(lacking) > 0:
		return bus.E(bus.Unavailable, "the change is not done yet: the other nodes were updated, but node %s lacks: %s",
			behind, strings.Join(applied.Texts(lacking), "; ")).
			WithHint(hint, p.Behind()[0], p.Behind()[0])
	case len(p.Changes) == 0:
		return bus.E(bus.Unavailable, "could not confirm that %s is up to date. The other nodes match your configuration files",
			behind).WithHint(hint, p.Behind()[0], p.Behind()[0])
	}
	return nil
}

// Terms returns what consent to the plan covers, beyond its changes. Numbers of clients are not among that.
func (p Plan) Terms() []string {
	terms := slices.Clone(p.lostCopies)
	for _, s := range p.Steps {
		terms = append(terms, fmt.Sprint(s.Node, s.Behind, s.Files, s.Restart))
	}
	return terms
}

// makePlan chooses the mildest action for each node. If it returns an error, the plan says what was refused.
func makePlan(f clusterFacts) (Plan, error) {
	p := Plan{Changes: append([]applied.Change{}, f.changes...), Warnings: []string{}, Drift: []string{}}
	for _, s := range f.addedShares() {
		if checkShareOrder([]bus.AppShare{s}, f.accounts) != nil {
			p.lateShares = append(p.lateShares, s)
		}
	}
	p.Warnings = append(p.Warnings, f.accountWarnings()...)
	if p.Server = f.serverVersions(); p.Server != nil {
		p.Warnings = append(p.Warnings, p.Server.warnings()...)
	}
	if f.inventory.AllowsPacing() && slices.ContainsFunc(f.nodes, nodeFacts.getsPacing) {
		p.Warnings = append(p.Warnings, inventory.PacingNote)
	}
	if f.isStopped {
		p.Warnings = append(p.Warnings, "the cluster is down, so this plan was checked only against the nodes' disks, and is audited afterwards")
	}
	if f.join != nil {
		p.Warnings = append(p.Warnings, f.join.warnings()...)
		p.lostCopies = slices.Sorted(slices.Values(f.join.lostCopies))
	}
	var refusal error
	for _, n := range f.nodes {
		step := f.join.adjust(n, f.planNode(n))
		if step.isDown && (step.restarts() || step.TriesSettings) { // the others can be spared only once it is back
			p.Steps = slices.Insert(p.Steps, 0, step)
		} else {
			p.Steps = append(p.Steps, step)
		}
		p.Warnings = append(p.Warnings, f.nodeWarnings(n, step)...)
		p.Drift = append(p.Drift, f.driftOf(n)...)
		refusal = cmp.Or(refusal, f.checkNode(n, step))
	}
	return p, cmp.Or(f.checkJoin(), f.checkMembers(), f.checkAddresses(), refusal, f.checkWithNodesDown(p), f.checkShares(), f.checkLeaves())
}

func (f clusterFacts) hasBrokenServer() bool {
	return slices.ContainsFunc(f.nodes, func(n nodeFacts) bool { return n.isBroken })
}

func (f clusterFacts) addedShares() []bus.AppShare {
	if f.isStopped {
		return nil
	}
	return inventory.SharesNotIn(sharesAnywhere(f.accounts), f.inventory.Shares)
}

func (f clusterFacts) planNode(n nodeFacts) Step {
	step := Step{Node: n.Host.Name, Files: append([]string{}, n.Files...), Restart: []string{}, isDown: n.whyDown != ""}
	marks := slices.Concat(n.Marks, n.due)
	hasOldConfig := n.loadedDigest != n.Trial.Digest
	if hasOldConfig && slices.Contains(marks, deploy.ConfigMark) {
		step.Why = cmp.Or(n.Trial.WhyRestart, "a reload cannot load the new configuration")
	}
	if account := f.missedAccount(n.Host.Name); account != "" {
		step.Why = fmt.Sprintf("account %s was in use before this node had it", account)
	}
	step.Why = cmp.Or(f.whyLeafRestart(n), step.Why)
	if f.isReaddressed(n) {
		step.Why = "its address has changed in the inventory, and it doesn't answer at the new one yet"
	}
	if step.revives = n.isBroken; step.revives {
		step.Why = "its server is not working with the files that it has now"
	}
	step.TriesSettings = n.outdatedSettings != nil
	if step.TriesSettings && f.restartsForSettings {
		step.Why = cmp.Or(step.Why, "--restart was given")
	}
	isDue := func(u remote.Unit) bool {
		isStale := u.StaleReason != "" && (u.StaleReason != "program" || f.installsPrograms)
		return isStale || slices.Contains(marks, u.Name) || (u.Name == natsUnit && step.Why != "")
	}
	for _, u := range n.units {
		isStopped := u.State != "active" && slices.ContainsFunc(n.units, isDue) // the gate waits for the whole node
		if isDue(u) || isStopped {
			step.Restart = append(step.Restart, u.Name)
		}
	}
	switch {
	case slices.Contains(step.Restart, natsUnit):
	case n.loadedDigest == "":
		step.Behind = true
		step.Why = n.whyDown
	default:
		step.Reload = hasOldConfig || n.hasStaleCerts || slices.ContainsFunc(n.Files, isServerCertificate)
	}
	return step
}

func isCertificate(name string) bool { return slices.Contains(pki.CertificateFiles(), name) }

func isServerCertificate(name string) bool { return isCertificate(name) && pki.IsReadByServer(name) }

// missedAccount returns an account whose subscriptions a reload would not bring to a node: see lateAccounts.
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

// unaskedPrograms returns the units of a node whose restart would start another program, for which nobody has asked.
func (f clusterFacts) unaskedPrograms(n nodeFacts) []string {
	return slices.DeleteFunc(slices.Clone(n.replaced), func(unit string) bool { return f.installsPrograms || slices.Contains(n.due, unit) })
}

func (f clusterFacts) driftOf(n nodeFacts) (drift []string) {
	if len(n.Drifted) > 0 {
		drift = append(drift, fmt.Sprintf("%s was changed outside cluster apply: %s", n.Host.Name, nodes.NameFirst(n.Drifted, len(n.Drifted))))
	}
	if units := f.unaskedPrograms(n); len(units) > 0 {
		drift = append(drift, fmt.Sprintf("%s has other programs on its disk than it runs, which only --programs changes: %s",
			n.Host.Name, strings.Join(units, ", ")))
	}
	return drift
}

func (f clusterFacts) checkNode(n nodeFacts, step Step) error {
	name := n.Host.Name
	isRestarted := func(unit string) bool { return slices.Contains(step.Restart, unit) }
	switch {
	case n.Trial.Invalid != "":
		return bus.E(bus.Invalid, "nats-server on node %s rejects the configuration: %s", name, n.Trial.Invalid).
			WithHint("correct nats.conf, or local.conf on %s", name)
	case n.Trial.RenamesCluster:
		return bus.E(bus.Conflict, "the name of the cluster cannot change: the other nodes would reject routes from node %s", name).
			WithHint("restore the previous value of UNIBUS_CLUSTER in %s", f.inventory.Path)
	case n.HasOlderPrograms:
		return bus.E(bus.Conflict, "node %s has an earlier release, which may not work with the configuration that this release generates", name).
			WithHint("to upgrade: unibusctl cluster apply --programs")
	case slices.ContainsFunc(f.unaskedPrograms(n), isRestarted):
		return bus.E(bus.Conflict, "this change restarts node %s, which would then run different binaries: "+
			"the binaries on its disk were replaced without using cluster apply", name).
			WithHint("to install the binaries of this release: unibusctl cluster apply --programs")
	}
	return checkRemovable(name, f.inventory.AccountNames(), f.accounts)
}

// checkMembers refuses to forget a node, unless the operator replaces it.
func (f clusterFacts) checkMembers() error {
	known := slices.Clone(f.members)
	for _, c := range f.changes {
		if f.members == nil && c.Item.Kind() == applied.Node && c.Effect == applied.Ends {
			known = append(known, c.Item.Name())
		}
	}
	for _, name := range known {
		hasRow := slices.ContainsFunc(f.inventory.Nodes, func(n inventory.Node) bool { return isMember(name, n.Name) })
		isReplaced := f.join != nil && f.join.lost != "" && isMember(name, f.join.lost)
		if !hasRow && !isReplaced {
			return bus.E(bus.Conflict, "%s is a node of the cluster, but has no row in the inventory %s", name, f.inventory.Path).
				WithHint("put the row back. If the node is lost, then: unibusctl cluster replace %s HOST", name)
		}
	}
	return nil
}

// checkWithNodesDown refuses what needs all nodes. A restart would end the quorum. A node that returns without a new key is cut off,
// and one without a new account or share loses messages of its clients.
func (f clusterFacts) checkWithNodesDown(p Plan) error {
	var down []string
	for i, s := range p.Steps {
		isRevived := !s.Behind && (s.revives || f.isStopped || (i == 0 && s.restarts()))
		if s.isDown && !isRevived && !s.Joins {
			down = append(down, s.Node)
		}
	}
	if len(down) == 0 {
		return nil
	}
	refuse := func(what string) error {
		return bus.E(bus.Unavailable, "cannot apply your changes while node %s is down. This change needs all nodes: %s",
			strings.Join(down, " and "), what).
			WithHint("postpone that change until %s is back. You can still change limits and remove shares. If it is lost: "+
				"unibusctl cluster replace %s HOST",
				down[0], down[0])
	}
	if 2*len(p.Behind()) >= len(p.Steps) {
		return bus.E(bus.Unavailable, "too few nodes answer to apply changes: %s cannot be reached", strings.Join(p.Behind(), " and ")).
			WithHint("unibusctl status. If the nodes are running, check that you can log in to them over ssh")
	}
	if i := slices.IndexFunc(p.Steps, Step.needsGate); i >= 0 {
		return refuse(fmt.Sprintf("restart %s on %s", strings.Join(p.Steps[i].Restart, ", "), p.Steps[i].Node))
	}
	if len(p.Behind()) > 0 && slices.ContainsFunc(p.Steps, func(s Step) bool { return s.TriesSettings }) {
		return refuse("an edit of nats.conf, which could stop a second server")
	}
	if i := slices.IndexFunc(p.Changes, needsAllNodes); i >= 0 {
		return refuse(p.Changes[i].Text)
	}
	return nil
}

func needsAllNodes(c applied.Change) bool {
	switch c.Item.Kind() {
	case applied.Account:
		return c.Effect == applied.Adds || c.Effect == applied.Ends
	case applied.Share:
		return c.Effect == applied.Adds
	case applied.Node, applied.Key, applied.CA, applied.Program:
		return true
	}
	return false
}

func (f clusterFacts) checkShares() error {
	if len(f.addedShares()) == 0 {
		return nil
	}
	return CheckShareLevel(f.level)
}

func (f clusterFacts) accountWarnings() (warnings []string) {
	for _, a := range f.accounts.Accounts {
		wanted, isKept := f.inventory.Account(a.Name)
		if !isKept {
			if a.Usage.Connections > 0 {
				warnings = append(warnings, fmt.Sprintf("account %s loses its %s", a.Name, term.Pluralize(a.Usage.Connections, "connection")))
			}
			continue
		}
		for _, limit := range applimit.Of(wanted.Limits) {
			before := limit.Get(a.Limits)
			after := limit.Get(wanted.Limits)
			isLowered := after < before || (limit.IsOptional() && before == 0)
			if isLowered && after < limit.Get(a.Usage) {
				warnings = append(warnings, fmt.Sprintf("account %s uses more %s than its new limit: %s", a.Name, limit.Key, limit.WhenExceeded))
			}
		}
	}
	return warnings
}

func (f clusterFacts) nodeWarnings(n nodeFacts, step Step) []string {
	warnings := slices.Clone(n.warnings)
	warnf := func(format string, args ...any) {
		warnings = append(warnings, fmt.Sprintf(format, args...))
	}
	connections := term.Pluralize(n.clients, "connection")
	switch {
	case n.loadedDigest == "":
	case slices.Contains(step.Restart, natsUnit):
		warnf("%s closes its %s for the restart; clients move to the other nodes", step.Node, connections)
		warnings = append(warnings, restartWarnings(f.accounts, step.Node)...)
	case n.Trial.ClosesAllClients:
		warnf("%s closes its %s at the reload; clients reconnect", step.Node, connections)
	case slices.Contains(step.Restart, "unibus-membership"):
		warnf("%s closes its connections to the API and over WebSocket; clients move to the other nodes", step.Node)
	}
	if limit := n.Trial.LowerPayload; limit > 0 {
		warnf("%s will disconnect each client that sends more than %s at once", step.Node, term.FormatSize(int64(limit)))
	}
	if limit := n.Trial.LowerConnections; limit > 0 && limit < n.clients {
		warnf("%s closes %d of its %s, which are beyond max_connections", step.Node, n.clients-limit, connections)
	}
	return warnings
}
