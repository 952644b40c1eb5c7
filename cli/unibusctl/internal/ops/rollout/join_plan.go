package rollout

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/appstream"
	"unibus.internal/internal/natsd/sys"
)

// This file decides whether a host may join the cluster, as an additional node or in place of a lost one. It does no
// I/O.

// joinFacts is what a plan knows about the host that joins the cluster.
type joinFacts struct {
	remote.JoinState
	host     *remote.Host
	lostNode string // the node that this run replaces; empty for cluster apply

	signOfLife  string       // evidence that the replaced node is still alive, or ""
	lostCopies  []string     // streams that only the replaced node had
	oldHost     *remote.Host // the replaced node's host, if this run stops the node there
	mayLoseData bool         // --discard-last-copies was given
	programs    deploy.ClusterPrograms

	lock remote.Lock // on the hosts; set once the join has begun
}

// hasStarted reports whether an interrupted run has started the new node.
func (j *joinFacts) hasStarted() bool { return j.Replaces != "" && j.HasStore }

// predecessor returns the name of the node that the joining host replaces, or its own name if it replaces none.
func (j *joinFacts) predecessor() string { return cmp.Or(j.lostNode, j.Replaces, j.host.Name) }

// renames reports whether the joining host replaces a node that has a different name.
func (j *joinFacts) renames() bool { return j.predecessor() != j.host.Name }

// isMember reports whether member, an entry in the servers' list of members, refers to node. The servers identify a
// node by its peer ID if it has been dead since they started.
func isMember(member, node string) bool {
	return member == node || (!inventory.IsName(member) && strings.Contains(member, sys.PeerID(node)))
}

func (f clusterFacts) hasMember(node string) bool {
	return slices.ContainsFunc(f.members, func(member string) bool { return isMember(member, node) })
}

// findJoining returns the node that joins the cluster, or nil. It returns an error unless all other nodes are serving,
// because the new node copies from them, and two empty replicas could outvote the one that has the data.
func findJoining(all []NodeFacts) (*NodeFacts, error) {
	i := slices.IndexFunc(all, func(n NodeFacts) bool { return n.Joins })
	if i < 0 {
		return nil, nil
	}

	name := all[i].Host.Name
	for _, n := range all {
		switch {
		case n.Host.Name == name:
		case n.Joins:
			return nil, bus.E(bus.Conflict, "nodes %s and %s would start without data at the same time, which can lose all data in the cluster",
				name, n.Host.Name).
				WithHint("add one node to the inventory at a time. If both are lost: %s", remote.ReplaceBothCommand(all[i].Host, n.Host))
		case n.DownReason != "":
			return nil, unhealthyError(name, n.Host.Name+": "+n.DownReason)
		}
	}
	return &all[i], nil
}

func unhealthyError(joining, why string) error {
	return bus.E(bus.Unavailable, "node %s cannot join while another node is unhealthy: %s", joining, why).
		WithHint("unibusctl cluster status. If two nodes are lost, replace both together: unibusctl cluster replace NODE HOST NODE HOST")
}

// checkJoin returns an error if the joining host must not start as a node, for example because the node it replaces is
// still alive, data would be lost, or its name is taken. It returns nil if no host joins.
func (f clusterFacts) checkJoin() error {
	j := f.join
	if j == nil {
		return nil
	}

	// A host can join as a new node, or replace one, either under the same name or under a new one (renames). oldName
	// is the node that it replaces, or its own name if it replaces none.
	name := j.host.Name
	oldName := j.predecessor()

	// j.lostNode is set if this command replaces a node. j.Replaces is set if an earlier, interrupted run began to.
	isReplacement := j.lostNode != "" || j.Replaces != ""

	switch {
	case j.signOfLife != "": // the replaced node still responds
		return stillAnswersError(oldName, j.signOfLife)
	case j.oldHost != nil && !j.mayLoseData && len(j.lostCopies) > 0: // the old host still runs and would be stopped, but it alone has some streams
		return leftBehindError(oldName, j.lostCopies)
	case j.HasStore && j.Replaces != oldName: // the host has data that isn't from an interrupted run of this join
		return j.host.StoreInUseError()
	case f.members == nil:
		return bus.E(bus.Unavailable, "the servers didn't report which nodes belong to the cluster").WithHint("unibusctl cluster status")
	case !isReplacement && f.hasMember(name): // an empty host can't pose as an existing member
		return bus.E(bus.Conflict, "node %s belongs to the cluster, but its host has no unibus data",
			name).WithHint("unibusctl cluster replace %s %s", name, j.host.SSH)
	case j.renames() && !j.hasStarted() && f.hasMember(name): // the new name is taken, and not by an interrupted run of this join
		return bus.E(bus.Conflict, "the cluster already has a node named %s", name).WithHint("choose another --name")
	case j.renames() && j.lostNode == "" && f.hasMember(oldName):
		// An earlier run began the replacement, and didn't get as far as removing the old node. This command is not a
		// replacement, so it wouldn't do that either.
		return bus.E(bus.Conflict, "the replacement of node %s was interrupted", oldName).WithHint("unibusctl cluster replace %s %s", oldName, j.host.SSH)
	case len(j.lostCopies) > 0 && !j.mayLoseData: // the old host is dead, and it alone had some streams
		return bus.E(bus.Conflict, "%s", j.describeLosses()).
			WithHint("if the old host's disk can be saved, start that host instead. To accept the loss of this data, " +
				"add --discard-last-copies")
	}

	// A join can't be combined with a change of keys or CAs.
	for _, c := range f.Changes {
		if kind := c.Item.Kind(); kind == applied.Key || kind == applied.CA {
			return bus.E(bus.Conflict, "node %s cannot join the cluster in the same run as this change: %s",
				name, c.Text).WithHint("use the keys that are " +
				"currently installed on the nodes")
		}
	}
	return nil
}

func stillAnswersError(node, signOfLife string) error {
	return bus.E(bus.Conflict, "cannot replace a node that is running, and %s still answers: %s", node, signOfLife).
		WithHint("to move the node to another address, add --move. To discard it, first power it off or run on its host: " +
			"systemctl disable --now unibus.target unibus-nats")
}

// howToSave explains how to keep a single-replica stream when its node moves.
const howToSave = appstream.ScaleUpAdvice

func leftBehindError(node string, streams []string) error {
	return bus.E(bus.Conflict, "node %s has the only copy of %s, which would not move with it to the new host", node, strings.Join(streams, ", ")).
		WithHint(howToSave + ". To accept the loss of those messages, add --discard-last-copies")
}

// warnings returns the warnings about a join: that the old node is stopped, and which streams are lost.
func (j *joinFacts) warnings() (warnings []string) {
	if j.oldHost != nil {
		warnings = append(warnings, fmt.Sprintf("%s stops on %s; its clients move to the other nodes", j.lostNode, j.oldHost.SSHHost()))
	}
	if len(j.lostCopies) > 0 {
		warnings = append(warnings, j.describeLosses())
	}
	return warnings
}

// describeLosses lists the streams that only the replaced node has. If that node is still running, it also says how to
// save them.
func (j *joinFacts) describeLosses() string {
	if j.signOfLife != "" || j.oldHost != nil {
		return fmt.Sprintf("%s has the only copy of %s, which would be lost. To save a stream while %[1]s runs: %[3]s",
			j.lostNode, strings.Join(j.lostCopies, ", "), howToSave)
	}
	return fmt.Sprintf("%s had the only copy of %s: those messages are lost", j.lostNode, strings.Join(j.lostCopies, ", "))
}

// adjust returns step, the planned rollout step for node n, with the changes that are needed when a node joins the
// cluster. j is nil if no node joins.
func (j *joinFacts) adjust(n NodeFacts, step Step) Step {
	const authUnit = "unibus-authcallout"
	switch {
	case j == nil:
	case n.Joins && !n.isAnswering(): // the new node isn't running yet, so it is simply started
		step = Step{Node: step.Node, Files: step.Files, Restart: []string{}, Joins: true}
	case n.Joins:
		step.Joins = true
	case j.renames() && !slices.Contains(step.Restart, authUnit): // the new node replaces one with a different name
		// Restart the other nodes' auth services, which would otherwise keep asking the old server for its connections.
		step.Restart = append(step.Restart, authUnit)
	}
	return step
}
