package rollout

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// This file stops a node that is moving to another host. From then on, it is replaced like a lost node.

// formerCluster returns a HealthGate for the nodes as they were before the replacement, with the replaced node last.
func (a *applyDriver) formerCluster() *HealthGate {
	former := a.without(a.options.Files.Successor)
	former.inventory.Nodes = append(former.inventory.Nodes, a.options.Lost)
	former.endpoints = a.endpoints.ForInventory(former.inventory)
	return former
}

// formerHost returns the replaced node's host. It returns nil if that is unknown, or has the same address as the new
// host.
func (a *applyDriver) formerHost() *remote.Host {
	oldNode := a.options.Lost
	newNode, _ := a.inventory.Node(a.options.Files.Successor) // the node that replaces it
	hosts, err := remote.Hosts(a.formerCluster().inventory, a.Access)
	if err != nil || oldNode.Public == newNode.Public || oldNode.SSHHost() == newNode.SSHHost() {
		return nil
	}
	return hosts[len(hosts)-1] // formerCluster puts the replaced node last
}

// gatherMoveFacts examines a node that is being replaced but is still alive, and records in j the streams that only
// that node has. If the operator passed --move and its host is known, it sets j.oldHost so that this run stops the
// node.
func (a *applyDriver) gatherMoveFacts(ctx context.Context, j *joinFacts) (err error) {
	h := a.formerHost()

	// Without a host to stop, the replacement will be rejected because the node is still alive. The streams only add
	// detail to that error.
	if h == nil || !a.options.Moves {
		list, _ := a.formerCluster().SurveyAccounts(ctx)
		j.lostCopies = fullNames(singleReplicas(list, j.lostNode))
		return nil
	}

	j.oldHost = h
	j.signOfLife = "" // that the node is alive is no obstacle, because this run stops it
	j.lostCopies, err = a.formerCluster().findCopiesLeftBehind(ctx, h)
	return err
}

// findCopiesLeftBehind returns the names of the application streams that have their last working copy on node h, and so
// would be lost if it moved. Unlike FindLastCopies, it doesn't need h's own server, which a full disk may have stopped.
// All other servers must respond.
func (g *HealthGate) findCopiesLeftBehind(ctx context.Context, h *remote.Host) ([]string, error) {
	stored, err := h.StoredAppStreams(ctx)
	if err != nil {
		return nil, err
	}
	accounts, err := g.SurveyAccounts(ctx)
	if err != nil {
		return nil, err
	}
	faults, err := appFaults(ctx, g.endpoints, len(g.inventory.Nodes))
	if err != nil {
		return nil, err
	}

	peers := g.without(h.Name)
	for _, name := range peers.nodeNames() {
		if _, hasAnswered := faults[name]; !hasAnswered || slices.Contains(accounts.Missing, name) {
			return nil, bus.E(bus.Unavailable, "node %s did not report its streams, so node %s was not stopped",
				name, h.Name).WithHint("unibusctl status")
		}
	}

	names := fullNames(lastCopies(h.Name, stored, accounts, faults))
	if slices.Contains(accounts.Missing, h.Name) { // its server is down, and its disk doesn't show memory streams
		names = append(names, g.findLostCopies(ctx, h.Name)...)
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}

func fullNames(streams []bus.AppStream) (names []string) {
	for _, s := range streams {
		names = append(names, s.FullName())
	}
	return names
}

// stopOldNode stops and disables the replaced node on its old host. It first makes sure that the other nodes have all
// data, except for the streams whose loss the operator has accepted.
func (a *applyDriver) stopOldNode(ctx context.Context, lock remote.Lock, j *joinFacts) error {
	former := a.formerCluster()    // the nodes as they were before the replacement
	former.WaitsForAccounts = true // a stream may only just have been given more replicas
	if err := former.WaitUntilHealthy(ctx, j.lostNode); err != nil {
		return err
	}
	if !a.DiscardsLastCopies {
		if err := former.checkSoleCopies(ctx, []string{j.lostNode}, "--discard-last-copies"); err != nil {
			return err
		}
	}

	leftBehind, err := former.findCopiesLeftBehind(ctx, j.oldHost)
	if err != nil {
		return err
	}

	// Fail if stopping the node would lose a stream that the plan didn't list as lost.
	if unplanned := slices.DeleteFunc(leftBehind,
		func(name string) bool { return slices.Contains(j.lostCopies, name) }); len(unplanned) > 0 {
		return leftBehindError(j.lostNode, unplanned)
	}

	a.Infof("%s: stopping the node on host %s", j.lostNode, j.oldHost.SSHHost())
	return lock.On(j.oldHost).Retire(ctx)
}
