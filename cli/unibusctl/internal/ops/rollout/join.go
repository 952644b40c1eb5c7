package rollout

import (
	"context"
	"net"
	"slices"
	"time"

	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/gate"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/sys"
)

// deadNodeTimeout is how long a supposedly dead node gets to show that it is alive.
const deadNodeTimeout = 5 * time.Second

// examineJoin describes the host that joins the cluster, or returns nil if there is none.
func (a *applyDriver) examineJoin(ctx context.Context, all []NodeFacts) (*joinFacts, error) {
	joining, err := findJoining(all)
	if joining == nil {
		return nil, err
	}
	return a.gatherJoinFacts(ctx, joining)
}

// gatherJoinFacts examines the host n that joins the cluster, and the node that it replaces, if any. It returns an
// error if the other nodes are incomplete or the host is unsuitable.
//
// Some obstacles are only recorded in the facts, and the plan rejects the join later. In those cases it returns early,
// without an error.
func (a *applyDriver) gatherJoinFacts(ctx context.Context, n *NodeFacts) (*joinFacts, error) {
	j := &joinFacts{JoinState: n.Join, host: n.Host, lostNode: a.options.Lost.Name, mayLoseData: a.options.DiscardsLastCopies}
	var err error

	// Check whether the node that is being replaced still responds.
	if j.signOfLife, err = a.findSignOfLife(ctx, j); err != nil {
		return nil, err
	}

	// The host already has data. If that is from an interrupted run of this join, the checks below have passed before.
	// Otherwise the plan rejects the host.
	if j.HasStore {
		return j, nil
	}

	// The old node is still alive. If the operator has asked to move it, gatherMoveFacts sets j.oldHost, and this run
	// will stop it there. Otherwise the plan rejects the join.
	if j.signOfLife != "" {
		if err := a.gatherMoveFacts(ctx, j); err != nil || j.oldHost == nil {
			return j, err
		}
	}

	problem, err := a.FindIncompletePeer(ctx, j.host.Name, j.oldHost != nil /* isMoving */)
	if err != nil {
		return nil, err
	}
	if problem != "" {
		return nil, unhealthyError(j.host.Name, problem)
	}
	machine, err := j.host.Inspect(ctx, a.Now)
	if err != nil {
		return nil, err
	}
	if err := a.checkMachine(ctx, machine); err != nil {
		return nil, err
	}

	// If the old node is dead, find the streams that only it had.
	if j.lostNode != "" && j.oldHost == nil {
		j.lostCopies = a.FindLostCopies(ctx, j.host.Name)
	}

	// Unless this run installs binaries, the new node gets those of the other nodes.
	if a.options.Sources.KeepsPrograms {
		j.programs, err = a.staging.FindPrograms(ctx, machine)
	}
	return j, err
}

// findSignOfLife checks whether the node that the joining host replaces is really dead. It returns the evidence that it
// isn't, or "" if there is none. Silence proves nothing, so the operator must also confirm the replacement.
func (a *applyDriver) findSignOfLife(ctx context.Context, j *joinFacts) (string, error) {
	if j.hasStarted() && !j.renames() { // the new node is already running under that name
		return "", nil
	}

	// Are the other servers still connected to it?
	nc, err := a.Without(j.host.Name).Reach.DialSys(ctx)
	if err != nil {
		return "", err
	}
	defer nc.Close()
	servers, err := sys.Servers(ctx, nc, 0) // 0: the number of servers isn't known
	if err != nil {
		return "", err
	}
	if slices.Contains(serverNames(servers), j.predecessor()) {
		return "the other servers are connected to it", nil
	}

	// Does its address accept connections? It may be frozen, or cut off from the other nodes.
	oldNode := a.options.Lost
	if oldNode.Public == "" || oldNode.Public == j.host.Public {
		return "", nil // there is no separate old address to try
	}
	ctx, cancel := context.WithTimeout(ctx, deadNodeTimeout)
	defer cancel()
	if conn, err := new(net.Dialer).DialContext(ctx, "tcp", oldNode.NATSAddress()); err == nil {
		_ = conn.Close() // nothing was written
		return "it accepts connections at " + oldNode.NATSAddress(), nil
	}

	// Would it come back after a reboot?
	if h := a.formerHost(); h != nil {
		if state, _ := h.JoinState(ctx); state.StartsAtBoot {
			return oldNode.SSHHost() + " would start it at its next boot", nil
		}
	}
	return "", nil
}

// checkMachine checks a joining node's host and its network connections. It prints warnings, and returns an error if a
// node wouldn't work there.
func (a *applyDriver) checkMachine(ctx context.Context, m *remote.Machine) error {
	if a.options.SkipsChecks {
		return nil
	}

	ports := remote.PortCheck{Ports: remote.NeededPorts(a.Cluster), Empty: []*remote.Host{m.Host}}
	for _, n := range a.staging.Nodes() {
		ports.Hosts = append(ports.Hosts, n.Host)
	}
	closed, err := ports.FindClosed(ctx)
	if err != nil {
		return err
	}

	missingPrograms, err := m.CheckBackupPrograms(ctx, a.Cluster, diag.Critical) // critical, because no later step would notice
	if err != nil {
		return err
	}
	return remote.ReportMachines(a.Console, slices.Concat(m.Check(a.Cluster), missingPrograms, remote.LinkFindings(closed)))
}

// prepareJoin does the work that must precede installing the nodes' new files. If the set of nodes or their addresses
// change, it saves the inventory and certificates in the operator's directory. If a host joins, it also copies the
// binaries to that host, and stops or removes the node that is being replaced, where necessary.
func (a *applyDriver) prepareJoin(ctx context.Context, lock remote.Lock, j *joinFacts) error {
	// Without a join there may still be something to save: a removed node's row may have been dropped from the
	// inventory.
	if j == nil {
		return a.staging.SaveFiles()
	}

	j.lock = lock
	if j.lostNode != "" { // an added node copies nothing
		if err := a.verifyJoinSources(ctx, j); err != nil {
			return err
		}
	}
	if err := a.staging.CopyPrograms(ctx, lock, j.programs, j.host); err != nil {
		return err
	}
	if j.oldHost != nil {
		if err := a.stopOldNode(ctx, lock, j); err != nil {
			return err
		}
	}

	// Check again that the old node is dead, because copying the binaries may have taken minutes.
	switch signOfLife, err := a.findSignOfLife(ctx, j); {
	case err != nil:
		return err
	case signOfLife != "":
		return stillAnswersError(j.predecessor(), signOfLife)
	}

	if err := lock.On(j.host).BeginJoin(ctx, j.predecessor()); err != nil {
		return err
	}
	if err := a.staging.SaveFiles(); err != nil {
		return err
	}

	if j.lostNode == "" || !j.renames() { // a node that keeps its name also keeps its membership
		return nil
	}
	a.Infof("%s: removing the node from the cluster", j.lostNode)
	return forgetNode(ctx, a.Reach, j.lostNode)
}

// join starts the new node, and waits until it has copied the other nodes' data and the cluster is healthy.
func (r *Rollout) join(ctx context.Context, _ Step) error {
	j := r.facts.join
	r.Infof("%s: starting and copying data from the other nodes. Don't restart any other node until this finishes", j.host.Name)
	if _, err := j.lock.On(j.host).Change(ctx, "start"); err != nil {
		return err
	}
	longWaitGate := *r.Gate
	longWaitGate.StallTimeout = gate.NewNodeTimeout
	return longWaitGate.WaitUntilHealthy(ctx, "") // no node is exempt from the check
}

// finishJoin removes the new host's record of being in the middle of a join, and reminds the operator to update their
// monitoring. It does nothing if no node joined.
func (r *Rollout) finishJoin(ctx context.Context) error {
	j := r.facts.join
	if j == nil {
		return nil
	}
	if len(r.Cluster.MetricsHashes) > 0 { // Prometheus has credentials for scraping this cluster
		r.Infof("If node %s has a new address or name, update the Prometheus configuration: unibusctl monitoring config", j.host.Name)
	}
	return j.lock.On(j.host).EndJoin(ctx)
}

// verifyJoinSources verifies the checksums on the nodes that the joining host is about to copy from.
func (a *applyDriver) verifyJoinSources(ctx context.Context, j *joinFacts) error {
	if j.HasStore { // an interrupted run has done that
		return nil
	}

	var sources []*remote.Host
	for _, n := range a.staging.Nodes() {
		if n.Host.Name != j.host.Name {
			sources = append(sources, n.Host)
		}
	}
	check := gate.SourceCheck{Console: a.Console, AcceptsDamage: a.options.AcceptsCorruptSources}
	return check.Run(ctx, sources)
}
