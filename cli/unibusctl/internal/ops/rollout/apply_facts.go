package rollout

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/serverlog"
	"unibus.internal/internal/natsd/sys"
)

// gatherFacts collects everything that a plan needs to know from the nodes and their servers. It changes nothing.
func (a *ApplyRun) gatherFacts(ctx context.Context) (facts clusterFacts, err error) {
	facts = clusterFacts{inventory: a.inventory, installsPrograms: !a.options.Sources.KeepsPrograms, restartsForSettings: a.options.RestartsForSettings}

	states := a.staging.Nodes()
	if !slices.ContainsFunc(states, func(n deploy.NodeState) bool { return n.IsDeployed }) {
		if states[0].Err != nil {
			return facts, states[0].Err
		}
		return facts, bus.E(bus.Conflict, "there is no cluster on these machines yet").WithHint("unibusctl cluster init --inventory %s", a.inventory.Path)
	}

	if facts.nodes, err = nodes.MapConcurrently(states,
		func(n deploy.NodeState) (nodeFacts, error) { return a.examineNode(ctx, n) }); err != nil {
		return facts, err
	}

	joining, err := findJoining(facts.nodes)
	if joining != nil {
		facts.join, err = a.gatherJoinFacts(ctx, joining)
	}
	if err != nil {
		return facts, err
	}

	// Work out what changes, including anything that an interrupted run began.
	metadataByNode := map[string]map[string]string{}
	for _, n := range facts.nodes {
		metadataByNode[n.Host.Name] = n.runningMetadata
	}
	facts.changes = a.staging.Changes(metadataByNode)
	if record := a.staging.Record(); a.staging.IsRecorded() {
		facts.changes = withInterrupted(facts.changes, record.Last(), states)
	}

	// If an account is added or changed, check its limits against the hosts' resources.
	if slices.ContainsFunc(facts.changes,
		func(c applied.Change) bool { return c.Item.Kind() == applied.Account && c.Effect != applied.Ends }) { // Ends: the account is removed
		a.inspectHosts(ctx, facts.nodes)
	}

	// If bad files have stopped so many servers that there is no quorum, plan from the nodes' disks alone.
	responding := slices.DeleteFunc(slices.Clone(facts.nodes), func(n nodeFacts) bool { return n.runningDigest == "" }) // the servers that reported their configuration
	if facts.isClusterDown = facts.hasBrokenServer() && 2*len(responding) <= len(facts.nodes); facts.isClusterDown {
		facts.level = a.staging.Level()
		return facts, nil
	}

	if err := a.askServers(ctx, &facts); err != nil {
		return facts, bus.E(bus.CodeOf(err), "cannot read the cluster's running configuration: %w", err).
			WithHint("unibusctl cluster status. If an edit of nats.conf, or of local.conf on the nodes, has stopped the servers, " +
				"undo it and run this again. " +
				"To install other files on a cluster that is down: unibusctl deploy stage")
	}
	return facts, nil
}

// withInterrupted adds the changes of an interrupted run to changes, so that the run that finishes them also reports
// and audits them. last, the newest recorded revision, counts as interrupted if its command was to reload and restart
// the services (Activates), and no node has completed it. Its changes come first in the result.
func withInterrupted(changes []applied.Change, last applied.Revision, states []deploy.NodeState) []applied.Change {
	wasCompleted := slices.ContainsFunc(states, func(n deploy.NodeState) bool { return n.Revision >= last.Number })
	if wasCompleted || !last.Activates {
		return changes
	}

	newChanges := slices.DeleteFunc(slices.Clone(changes), func(c applied.Change) bool {
		return slices.ContainsFunc(last.Changes, func(lastChange applied.Change) bool { return lastChange.Item == c.Item })
	})
	return slices.Concat(last.Changes, newChanges)
}

// examineNode finds out what a node is actually running, and returns that together with state, which describes its
// disk. It asks two sources: the node's systemd units, over ssh, and its nats-server. A node that is down isn't an
// error, and gets a downReason instead.
func (a *ApplyRun) examineNode(ctx context.Context, state deploy.NodeState) (nodeFacts, error) {
	n := nodeFacts{NodeState: state}
	h := state.Host

	if state.Err != nil {
		n.downReason = state.Err.Error()
		return n, nil // the plan decides whether it can do without the node
	}

	// Nothing runs on a host where unibus isn't installed, or on one that is about to join and has no data yet.
	if !state.IsDeployed || (state.Joins && !state.Join.HasStore) {
		n.downReason = "it is an empty machine"
		return n, nil
	}

	// Run the function "due" of the node's helper script. It prints the state of the units, and lines with these keys:
	//
	//   - "due": a restart that an earlier run left to do.
	//   - "replaced": a unit whose binary on disk differs from the running one.
	//   - "packaged": an OS package has installed new units, so all need a restart.
	//
	// KeepsPrograms means that this run leaves binaries and units alone.
	output, err := h.Run(ctx, "due")
	if err != nil {
		return n, err
	}
	n.units = output.Units()
	n.pendingRestarts = output.All("due")
	n.unitsWithNewBinary = output.All("replaced")

	// Pacing slows down new connections on an overloaded node. It is pending if it is installed, but not started yet.
	n.isPacingPending = output.IsPacingPending() && !a.options.Sources.KeepsPrograms
	if output.Get("packaged") != "" && !a.options.Sources.KeepsPrograms {
		for _, u := range n.units {
			n.pendingRestarts = append(n.pendingRestarts, u.Name)
		}
	}

	// Ask the server which configuration it runs.
	varz, err := a.endpoints.VarzOf(ctx, h.Node)
	if err != nil {
		varz, err = a.endpoints.VarzOf(ctx, h.Node) // retry, because one slow response doesn't mean that the node is down
	}
	isAnswering := err == nil

	if n.conf, err = deploy.ReadServerConf(ctx, h, varz); err != nil {
		return n, err
	}
	if !isAnswering {
		n.downReason = "its server does not answer"
		log := recentServerErrors(ctx, h)
		if message := serverlog.FindFailure(log); message != "" && serverlog.BlamesSettings(log) {
			n.downReason += " (server log: " + message + ")"
		}
		n.isBroken = a.isBrokenByFile(ctx, n, log)
		return n, nil
	}

	n.runningDigest = configDigest(varz)
	n.runningVersion = varz.Version
	n.runningMetadata = varz.Metadata
	n.runningPayload = varz.MaxPayload

	// Ask whether the node is ready. If it isn't, ask a second time, because one slow response doesn't mean that it is
	// down.
	if n.downReason = a.whyNotReady(ctx, h); n.downReason != "" {
		n.downReason = a.whyNotReady(ctx, h)
	}

	// Check whether the server is using outdated certificates, nats.conf or local.conf.
	staleCerts, _ := a.describeStaleCerts(ctx, h) // the readiness check reports a port that doesn't respond
	n.hasStaleCerts = staleCerts != ""
	n.outdatedSettings = a.staging.OutdatedNATSConf(n.conf)
	n.isLocalConfEdited = n.conf.IsLocalConfEdited
	return n, nil
}

// isBrokenByFile reports whether an unresponsive server has failed, possibly because of a configuration file that this
// run replaces. The node itself must confirm the failure, because the server may just be unreachable from here, or
// stopped on purpose. log holds the server's recent errors.
func (a *ApplyRun) isBrokenByFile(ctx context.Context, n nodeFacts, log []string) bool {
	// Drifted lists the files that were changed by hand on the node.
	wasEdited := func(name string) bool {
		return strings.HasPrefix(name, "nats/") && slices.Contains(n.Drifted, remote.EtcDir+"/"+name)
	}
	// There are two kinds of suspect file. One is a hand-edited file among those that this run installs (n.Files).
	//
	// The other is a nats.conf that differs from the operator's (HasOtherSettings). That alone proves little, because
	// the operator may simply have a new edit to roll out. So it also needs a sign that the node's version is bad: the
	// operator has reverted the last edit, or the server's log blames a setting.
	hasSuspectFile := slices.ContainsFunc(n.Files, wasEdited) ||
		(n.HasOtherSettings && (a.staging.UndoesLastEdit(ctx, n.Host.Name) || serverlog.BlamesSettings(log)))
	natsIndex := slices.IndexFunc(n.units, func(u remote.Unit) bool { return u.Name == natsUnit })

	// Only an existing node whose server is meant to run can count as broken. "inactive" means stopped on purpose.
	if !hasSuspectFile || n.Joins || natsIndex < 0 || n.units[natsIndex].State == "inactive" {
		return false
	}

	// The failure is confirmed if systemd says so, or if the node responds that it isn't ready.
	if n.units[natsIndex].State != "active" {
		return true
	}
	health, err := a.HealthOf(ctx, n.Host.Name)
	return err == nil && health.Reached && !health.Ready
}

// recentServerErrors returns the errors that a node's server has just logged, or nil if the log can't be read. systemd
// keeps restarting a server that exits, so older errors don't explain why it is down.
func recentServerErrors(ctx context.Context, h *remote.Host) []string {
	const recentSeconds = 120

	// Use the node's own clock to select the recent log entries.
	state, err := h.Run(ctx, "server_process")
	if err != nil {
		return nil
	}
	now, err := strconv.ParseInt(state.Get("now"), 10, 64)
	if err != nil {
		return nil
	}

	output, _ := h.Run(ctx, "server_errors", strconv.FormatInt(now-recentSeconds, 10))
	return output.All("log")
}

// whyNotReady returns the reason why the node's /healthz isn't ready, or "" if it is.
func (g *HealthGate) whyNotReady(ctx context.Context, h *remote.Host) string {
	reach := g.endpoints
	reach.API = []string{h.APIURL()}
	health, err := reach.Health(ctx)
	switch {
	case err != nil:
		return err.Error()
	case !health[0].Ready:
		return "it is not ready: " + health[0].Error
	}
	return ""
}

// inspectHosts checks the accounts' limits against each host's disk and memory. It updates the elements of all with the
// resulting warnings and with the ports that are in use. A host that can't be inspected doesn't fail the plan.
func (a *ApplyRun) inspectHosts(ctx context.Context, all []nodeFacts) {
	updated, _ := nodes.MapConcurrently(all, func(n nodeFacts) (nodeFacts, error) {
		if n.Err != nil {
			return n, n.Err
		}

		machine, err := n.Host.Inspect(ctx, a.Now)
		if err != nil {
			n.warnings = []string{"the limits were not compared with the machine: " + err.Error()}
			return n, err
		}
		n.warnings = remote.SpaceWarnings(a.inventory, machine)
		n.listening = machine.Listening
		return n, nil
	})
	copy(all, updated)
}

// askServers fills in the facts that come from the running cluster: its storage format level, members, application
// accounts, and each server's number of clients.
func (a *ApplyRun) askServers(ctx context.Context, f *clusterFacts) error {
	live, err := a.Live(ctx, a.endpoints)
	if err != nil {
		return err
	}
	defer live.Close()
	f.level = live.View.Level()
	f.sites = SiteNames(live.View.State())
	f.members, _ = live.View.Nodes(ctx) // on error, members stays nil: the servers may not know a dead node's name

	nc, err := a.endpoints.DialSys(ctx)
	if err != nil {
		return err
	}
	defer nc.Close()
	if f.accounts, err = (sys.AppSurvey{Conn: nc, IsSystem: true, Nodes: a.nodeNames()}).Run(ctx); err != nil {
		return err
	}

	servers, _ := sys.Servers(ctx, nc, len(f.nodes)-len(f.accounts.Missing)) // wait only for the servers that answered above; needed only for warnings, so ignore errors
	for i, n := range f.nodes {
		if j := slices.IndexFunc(servers, func(s sys.Server) bool { return s.Name == n.Host.Name }); j >= 0 {
			f.nodes[i].clients = servers[j].Connections
		}
	}
	return nil
}
