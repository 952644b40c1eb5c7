package rollout

import (
	"context"
	"slices"

	"unibus.internal/cli/unibusctl/internal/ops/gate"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// This file stops a node that is moving to another host. From then on, it is replaced like a lost node.

// formerCluster returns a Gate for the nodes as they were before the replacement, with the replaced node last.
func (a *applyDriver) formerCluster() *gate.Gate {
	former := a.Without(a.options.Files.Successor)
	former.Cluster.Nodes = append(former.Cluster.Nodes, a.options.Lost)
	former.Reach = a.Reach.ForInventory(former.Cluster)
	return former
}

// formerHost returns the replaced node's host. It returns nil if that is unknown, or has the same address as the new
// host.
func (a *applyDriver) formerHost() *remote.Host {
	oldNode := a.options.Lost
	newNode, _ := a.Cluster.Node(a.options.Files.Successor) // the node that replaces it
	hosts, err := remote.Hosts(a.formerCluster().Cluster, a.Access)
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
		j.lostCopies = gate.FullNames(gate.SingleReplicas(list, j.lostNode))
		return nil
	}

	j.oldHost = h
	j.signOfLife = "" // that the node is alive is no obstacle, because this run stops it
	j.lostCopies, err = a.formerCluster().FindCopiesLeftBehind(ctx, h)
	return err
}

// stopOldNode stops and disables the replaced node on its old host. It first makes sure that the other nodes have all
// data, except for the streams whose loss the operator has accepted.
func (a *applyDriver) stopOldNode(ctx context.Context, lock remote.Lock, j *joinFacts) error {
	former := a.formerCluster()    // the nodes as they were before the replacement
	former.WaitsForAccounts = true // a stream may only just have been given more replicas
	if err := former.WaitUntilHealthy(ctx, j.lostNode); err != nil {
		return err
	}
	if !a.options.DiscardsLastCopies {
		if err := former.CheckSoleCopies(ctx, []string{j.lostNode}, "--discard-last-copies"); err != nil {
			return err
		}
	}

	leftBehind, err := former.FindCopiesLeftBehind(ctx, j.oldHost)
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
