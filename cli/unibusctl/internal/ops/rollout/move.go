package rollout

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// This file stops a node that moves to another machine. From then on it is replaced like a lost one.

// formerCluster returns a gate for the nodes as they are before the replacement.
func (a *Application) formerCluster() *healthGate {
	former := a.without(a.options.Files.Successor)
	former.inventory.Nodes = append(former.inventory.Nodes, a.options.Lost)
	former.endpoints = a.endpoints.ForInventory(former.inventory)
	return former
}

// formerHost returns the machine that the replaced node has had, or nil if that is unknown or has the address of its successor.
func (a *Application) formerHost() *remote.Host {
	old := a.options.Lost
	next, _ := a.inventory.Node(a.options.Files.Successor)
	hosts, err := remote.Hosts(a.formerCluster().inventory, a.Access)
	if err != nil || old.Public == next.Public || old.SSHHost() == next.SSHHost() {
		return nil
	}
	return hosts[len(hosts)-1]
}

// gatherMoveFacts examines a replaced node that is not dead. It sets j.leaving if this run may stop it.
func (a *Application) gatherMoveFacts(ctx context.Context, j *joinFacts) (err error) {
	h := a.formerHost()
	if h == nil || !a.options.Moves {
		list, _ := a.formerCluster().surveyAccounts(ctx) // only for the refusal
		j.lostCopies = fullNames(singleReplicas(list, j.lost))
		return nil
	}
	j.leaving = h
	j.signOfLife = ""
	j.lostCopies, err = a.formerCluster().findCopiesLeftBehind(ctx, h)
	return err
}

// findCopiesLeftBehind is like findLastCopies, but does without the node's own server, which a full disk may have stopped.
func (g *healthGate) findCopiesLeftBehind(ctx context.Context, h *remote.Host) ([]string, error) {
	stored, err := h.StoredAppStreams(ctx)
	if err != nil {
		return nil, err
	}
	list, err := g.surveyAccounts(ctx)
	if err != nil {
		return nil, err
	}
	faults, err := appFaults(ctx, g.endpoints, len(g.inventory.Nodes))
	if err != nil {
		return nil, err
	}
	others := g.without(h.Name)
	for _, name := range others.nodeNames() {
		if _, hasAnswered := faults[name]; !hasAnswered || slices.Contains(list.Missing, name) {
			return nil, bus.E(bus.Unavailable, "node %s did not report its streams, so node %s was not stopped",
				name, h.Name).WithHint("unibusctl status")
		}
	}
	names := fullNames(lastCopies(h.Name, stored, list, faults))
	if slices.Contains(list.Missing, h.Name) { // its disk does not show the streams in its memory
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

// stopLeaving stops the node on its former machine, once the others have all that the operator has not given up.
func (a *Application) stopLeaving(ctx context.Context, lock remote.Lock, j *joinFacts) error {
	former := a.formerCluster()
	former.WaitsForAccounts = true // a stream may just have got its further replicas
	if err := former.waitUntilHealthy(ctx, j.lost); err != nil {
		return err
	}
	if !a.DiscardsLastCopies {
		if err := former.checkSoleCopies(ctx, []string{j.lost}, "--discard-last-copies"); err != nil {
			return err
		}
	}
	last, err := former.findCopiesLeftBehind(ctx, j.leaving)
	if err != nil {
		return err
	}
	if unplanned := slices.DeleteFunc(last, func(name string) bool { return slices.Contains(j.lostCopies, name) }); len(unplanned) > 0 {
		return leftBehindError(j.lost, unplanned)
	}
	a.Infof("%s: stopping the node on host %s", j.lost, j.leaving.SSHHost())
	return lock.On(j.leaving).Retire(ctx)
}
