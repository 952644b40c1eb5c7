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
)

// Facts compares the nodes with the operator's files.
func (a *applyDriver) Facts(ctx context.Context) (Facts, error) {
	facts := Facts{
		Refusal: a.staging.Check(ctx), InstallsPrograms: !a.options.Sources.KeepsPrograms,
		KeptAccess: a.options.Files.KeepsAccessOf, InstalledAccounts: a.staging.InstalledAccounts(),
		restartsForSettings: a.options.RestartsForSettings, examineJoin: a.examineJoin,
	}

	states := a.staging.Nodes()
	if !slices.ContainsFunc(states, func(n deploy.NodeState) bool { return n.IsDeployed }) {
		if states[0].Err != nil {
			return facts, states[0].Err
		}
		return facts, bus.E(bus.Conflict, "there is no cluster on these machines yet").WithHint("unibusctl cluster init --inventory %s", a.Cluster.Path)
	}

	var err error
	if facts.Nodes, err = nodes.MapConcurrently(states, func(n deploy.NodeState) (NodeFacts, error) { return a.examineNode(ctx, n) }); err != nil {
		return facts, err
	}
	for _, n := range facts.Nodes {
		if n.conf != nil && facts.Refusal == nil {
			facts.Refusal = a.staging.CheckServerConf(ctx, n.conf)
		}
	}

	facts.Changes = a.findChanges(facts.Nodes)
	addsOrAltersAccount := func(c applied.Change) bool { return c.Item.Kind() == applied.Account && c.Effect != applied.Ends }
	if slices.ContainsFunc(facts.Changes, addsOrAltersAccount) {
		a.inspectHosts(ctx, facts.Nodes)
	}
	return facts, nil
}

// findChanges returns what the operator's files change, including anything that an interrupted run began.
func (a *applyDriver) findChanges(all []NodeFacts) []applied.Change {
	metadataByNode := map[string]map[string]string{}
	for _, n := range all {
		metadataByNode[n.Host.Name] = n.Running.Metadata
	}
	changes := a.staging.Changes(metadataByNode)
	if !a.staging.IsRecorded() {
		return changes
	}
	return withInterrupted(changes, a.staging.Record().Last(), a.staging.Nodes())
}

// examineNode finds out what a node is actually running, and returns that together with state, which describes its
// disk. It asks two sources: the node's systemd units, over ssh, and its nats-server. A node that is down isn't an
// error, and gets a DownReason instead.
func (a *applyDriver) examineNode(ctx context.Context, state deploy.NodeState) (n NodeFacts, err error) {
	n = NodeFacts{NodeState: state}
	if state.Err != nil {
		n.DownReason = state.Err.Error()
		return n, nil // the plan decides whether it can do without the node
	}

	// Nothing runs on a host where unibus isn't installed, or on one that is about to join and has no data yet.
	if !state.IsDeployed || (state.Joins && !state.Join.HasStore) {
		n.DownReason = "it is an empty machine"
		return n, nil
	}

	if err := a.readUnits(ctx, &n); err != nil {
		return n, err
	}

	n.Running, err = a.Reach.VarzOf(ctx, n.Host.Node)
	if err != nil { // ask again, because one slow response doesn't mean that the node is down
		n.Running, _ = a.Reach.VarzOf(ctx, n.Host.Node)
	}
	if n.conf, err = deploy.ReadServerConf(ctx, n.Host, n.Running); err != nil {
		return n, err
	}
	if n.isAnswering() {
		n.OutdatedNATSConf = a.staging.OutdatedNATSConf(n.conf)
		n.IsLocalConfEdited = n.conf.IsLocalConfEdited
		return n, nil
	}

	n.DownReason = "its server does not answer"
	log := recentServerErrors(ctx, n.Host)
	if message := serverlog.FindFailure(log); message != "" && serverlog.BlamesSettings(log) {
		n.DownReason += " (server log: " + message + ")"
	}
	n.IsBroken = a.isBrokenByFile(ctx, n, log)
	return n, nil
}

// readUnits adds the state of a node's systemd units to n, and the restarts that they still need.
func (a *applyDriver) readUnits(ctx context.Context, n *NodeFacts) error {
	output, err := n.Host.Run(ctx, "due")
	if err != nil {
		return err
	}
	n.Units = output.Units()
	n.pendingRestarts = output.All("due") // left by an earlier run
	n.unitsWithNewBinary = output.All("replaced")
	if a.options.Sources.KeepsPrograms { // this run leaves binaries and units alone
		return nil
	}

	n.isPacingPending = output.IsPacingPending()
	if output.Get("packaged") != "" { // an OS package has installed new units, so all need a restart
		for _, u := range n.Units {
			n.pendingRestarts = append(n.pendingRestarts, u.Name)
		}
	}
	return nil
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

// isBrokenByFile reports whether an unresponsive server has failed, possibly because of a configuration file that this
// run replaces. The node itself must confirm the failure, because the server may just be unreachable from here, or
// stopped on purpose. log holds the server's recent errors.
func (a *applyDriver) isBrokenByFile(ctx context.Context, n NodeFacts, log []string) bool {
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
	natsIndex := slices.IndexFunc(n.Units, func(u remote.Unit) bool { return u.Name == ServerUnit })

	// Only an existing node whose server is meant to run can count as broken. "inactive" means stopped on purpose.
	if !hasSuspectFile || n.Joins || natsIndex < 0 || n.Units[natsIndex].State == "inactive" {
		return false
	}

	// The failure is confirmed if systemd says so, or if the node responds that it isn't ready.
	if n.Units[natsIndex].State != "active" {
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

// inspectHosts checks the accounts' limits against each host's disk and memory. It updates the elements of all with the
// resulting warnings and with the ports that are in use. A host that can't be inspected doesn't fail the plan.
func (a *applyDriver) inspectHosts(ctx context.Context, all []NodeFacts) {
	updated, _ := nodes.MapConcurrently(all, func(n NodeFacts) (NodeFacts, error) {
		if n.Err != nil {
			return n, n.Err
		}

		machine, err := n.Host.Inspect(ctx, a.Now)
		if err != nil {
			n.warnings = []string{"the limits were not compared with the machine: " + err.Error()}
			return n, err
		}
		n.warnings = remote.SpaceWarnings(a.Cluster, machine)
		n.listening = machine.Listening
		return n, nil
	})
	copy(all, updated)
}
