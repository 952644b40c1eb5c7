package rollout

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/serverlog"
)

// gatherFacts asks the running cluster what a plan needs to know. It changes nothing.
func (a *Application) gatherFacts(ctx context.Context) (f clusterFacts, err error) {
	f = clusterFacts{inventory: a.inventory, installsPrograms: !a.options.Sources.KeepsPrograms, restartsForSettings: a.options.RestartsForSettings}
	states := a.staging.Nodes()
	if !slices.ContainsFunc(states, func(n deploy.NodeState) bool { return n.IsDeployed }) {
		if states[0].Err != nil {
			return f, states[0].Err
		}
		return f, bus.E(bus.Conflict, "there is no cluster on these machines yet").WithHint("unibusctl cluster init --inventory %s", a.inventory.Path)
	}
	if f.nodes, err = nodes.MapConcurrently(states, func(n deploy.NodeState) (nodeFacts, error) { return a.examineNode(ctx, n) }); err != nil {
		return f, err
	}
	joining, err := findJoining(f.nodes)
	if joining != nil {
		f.join, err = a.gatherJoinFacts(ctx, joining)
	}
	if err != nil {
		return f, err
	}
	loaded := map[string]map[string]string{}
	for _, n := range f.nodes {
		loaded[n.Host.Name] = n.loaded
	}
	f.changes = a.staging.Changes(loaded)
	if record := a.staging.Record(); a.staging.IsRecorded() {
		f.changes = withInterrupted(f.changes, record.Last(), states)
	}
	if slices.ContainsFunc(f.changes, func(c applied.Change) bool { return c.Item.Kind() == applied.Account && c.Effect != applied.Ends }) {
		a.compareWithMachines(ctx, f.nodes)
	}
	serving := slices.DeleteFunc(slices.Clone(f.nodes), func(n nodeFacts) bool { return n.loadedDigest == "" })
	if f.isStopped = f.hasBrokenServer() && 2*len(serving) <= len(f.nodes); f.isStopped {
		f.level = a.staging.Level()
		return f, nil
	}
	if err := a.askServers(ctx, &f); err != nil {
		return f, bus.E(bus.CodeOf(err), "cannot read the cluster's running configuration: %w", err).
			WithHint("unibusctl cluster status. If an edit of nats.conf has stopped the servers, undo it and run this again. " +
				"To install other files on a cluster that is down: unibusctl deploy stage")
	}
	return f, nil
}

// withInterrupted returns the changes of the last revision if no node has got to its end, and then any others. So the run that
// finishes them also reports and audits them.
func withInterrupted(changes []applied.Change, last applied.Revision, states []deploy.NodeState) []applied.Change {
	hasEnded := slices.ContainsFunc(states, func(n deploy.NodeState) bool { return n.Revision >= last.Number })
	if hasEnded || !last.Activates {
		return changes
	}
	others := slices.DeleteFunc(slices.Clone(changes), func(c applied.Change) bool {
		return slices.ContainsFunc(last.Changes, func(begun applied.Change) bool { return begun.Item == c.Item })
	})
	return slices.Concat(last.Changes, others)
}

func (a *Application) examineNode(ctx context.Context, state deploy.NodeState) (nodeFacts, error) {
	n := nodeFacts{NodeState: state}
	h := state.Host
	if state.Err != nil {
		n.whyDown = state.Err.Error()
		return n, nil // the plan decides whether it can do without the node
	}
	if !state.IsDeployed || (state.Joins && !state.Join.HasStore) {
		n.whyDown = "it is an empty machine"
		return n, nil
	}
	output, err := h.Run(ctx, "due")
	if err != nil {
		return n, err
	}
	n.units = output.Units()
	n.due = output.All("due")
	n.replaced = output.All("replaced")
	n.isPacingPending = output.IsPacingPending() && !a.options.Sources.KeepsPrograms
	if output.Get("packaged") != "" && !a.options.Sources.KeepsPrograms {
		for _, u := range n.units {
			n.due = append(n.due, u.Name)
		}
	}
	varz, err := a.endpoints.VarzOf(ctx, h.Node)
	if err != nil {
		varz, err = a.endpoints.VarzOf(ctx, h.Node) // one slow answer does not make a node down
	}
	if err != nil {
		n.whyDown = "its server does not answer"
		n.isBroken = a.isBrokenByFile(ctx, n)
		return n, nil
	}
	n.loadedDigest = configDigest(varz)
	n.runningVersion = varz.Version
	n.loaded = varz.Metadata
	if n.whyDown = a.whyNotReady(ctx, h); n.whyDown != "" {
		n.whyDown = a.whyNotReady(ctx, h)
	}
	why, _ := a.describeStaleCerts(ctx, h) // a port that does not answer is the gate's business
	n.hasStaleCerts = why != ""
	n.outdatedSettings, err = a.staging.OutdatedSettings(ctx, h.Name, n.loaded)
	return n, err
}

// isBrokenByFile reports whether a server that does not answer may have failed because of a file that this run replaces. The node
// itself must confirm the failure, because the server may only be unreachable from here, or stopped on purpose.
func (a *Application) isBrokenByFile(ctx context.Context, n nodeFacts) bool {
	wasEdited := func(name string) bool {
		return strings.HasPrefix(name, "nats/") && slices.Contains(n.Drifted, remote.EtcDir+"/"+name)
	}
	// Every pending edit makes the settings differ, so that alone does not explain an outage.
	hasSuspectFile := slices.ContainsFunc(n.Files, wasEdited) ||
		(n.HasOtherSettings && (a.staging.UndoesLastEdit(ctx, n.Host.Name) || logBlamesSettings(ctx, n.Host)))
	i := slices.IndexFunc(n.units, func(u remote.Unit) bool { return u.Name == natsUnit })
	if !hasSuspectFile || n.Joins || i < 0 || n.units[i].State == "inactive" {
		return false
	}
	if n.units[i].State != "active" {
		return true
	}
	health, err := a.healthOf(ctx, n.Host.Name)
	return err == nil && health.Reached && !health.Ready
}

// logBlamesSettings reports whether a node's server has just exited with an error that a setting can cause. systemd keeps restarting
// such a server, so older errors do not count.
func logBlamesSettings(ctx context.Context, h *remote.Host) bool {
	const recentSeconds = 120
	state, err := h.Run(ctx, "server_process")
	if err != nil {
		return false
	}
	now, err := strconv.ParseInt(state.Get("now"), 10, 64)
	if err != nil {
		return false
	}
	output, err := h.Run(ctx, "server_errors", strconv.FormatInt(now-recentSeconds, 10))
	return err == nil && serverlog.BlamesSettings(output.All("log"))
}

// whyNotReady returns "" if the node serves.
func (g *healthGate) whyNotReady(ctx context.Context, h *remote.Host) string {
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

func (a *Application) compareWithMachines(ctx context.Context, all []nodeFacts) {
	compared, _ := nodes.MapConcurrently(all, func(n nodeFacts) (nodeFacts, error) {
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
	copy(all, compared)
}

func (a *Application) askServers(ctx context.Context, f *clusterFacts) error {
	live, err := a.Live(ctx, a.endpoints)
	if err != nil {
		return err
	}
	defer live.Close()
	f.level = live.View.Level()
	f.members, _ = live.View.Nodes(ctx) // they may not know the name of a dead node
	nc, err := a.endpoints.DialSys(ctx)
	if err != nil {
		return err
	}
	defer nc.Close()
	if f.accounts, err = (sys.AppSurvey{Conn: nc, IsSystem: true, Nodes: a.nodeNames()}).Run(ctx); err != nil {
		return err
	}
	servers, _ := sys.Servers(ctx, nc, len(f.nodes)-len(f.accounts.Missing)) // only for warnings
	for i, n := range f.nodes {
		if j := slices.IndexFunc(servers, func(s sys.Server) bool { return s.Name == n.Host.Name }); j >= 0 {
			f.nodes[i].clients = servers[j].Connections
		}
	}
	return nil
}
