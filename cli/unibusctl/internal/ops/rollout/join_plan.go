package rollout

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/appstream"
)

// This file decides whether a machine may join the cluster, as a further node or in place of a lost one. It does no I/O.

// joinFacts is what a plan knows about the machine that joins.
type joinFacts struct {
	remote.JoinState
	host *remote.Host
	lost string // the node that the operator gives up in this run; empty for cluster apply

	signOfLife string       // why the node whose place it takes is not dead, or ""
	lostCopies []string     // streams that only that node had
	leaving    *remote.Host // its machine, if this run stops it there
	mayLose    bool
	programs   deploy.ClusterPrograms
}

// hasStarted reports whether an interrupted run has started the new node.
func (j *joinFacts) hasStarted() bool { return j.Replaces != "" && j.HasStore }

// predecessor returns the node whose place it takes, or else its own name.
func (j *joinFacts) predecessor() string { return cmp.Or(j.lost, j.Replaces, j.host.Name) }

func (j *joinFacts) renames() bool { return j.predecessor() != j.host.Name }

// isMember reports whether member, as the servers list it, is this node. They describe a node that has been dead since their
// start by its ID.
func isMember(member, node string) bool {
	return member == node || (!inventory.IsName(member) && strings.Contains(member, sys.PeerID(node)))
}

func (f clusterFacts) hasMember(node string) bool {
	return slices.ContainsFunc(f.members, func(member string) bool { return isMember(member, node) })
}

// findJoining returns the node that joins, or nil. The new node copies from the others, and two empty replicas could overrule the
// one with the data. So it returns an error unless all others serve.
func findJoining(all []nodeFacts) (*nodeFacts, error) {
	i := slices.IndexFunc(all, func(n nodeFacts) bool { return n.Joins })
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
				WithHint("add one node to the inventory at a time. If two nodes are lost: unibusctl help when-something-is-wrong")
		case n.downReason != "":
			return nil, unhealthyError(name, n.Host.Name+": "+n.downReason)
		}
	}
	return &all[i], nil
}

func unhealthyError(joining, why string) error {
	return bus.E(bus.Unavailable, "node %s cannot join while another node is unhealthy: %s", joining, why).WithHint("unibusctl cluster status")
}

// checkJoin returns an error unless the machine may start as a node.
func (f clusterFacts) checkJoin() error {
	j := f.join
	if j == nil {
		return nil
	}
	name := j.host.Name
	old := j.predecessor()
	isConfirmed := j.lost != "" || j.Replaces != ""
	switch {
	case j.signOfLife != "":
		return stillAnswersError(old, j.signOfLife)
	case j.leaving != nil && !j.mayLose && len(j.lostCopies) > 0:
		return leftBehindError(old, j.lostCopies)
	case j.HasStore && j.Replaces != old:
		return j.host.StoreInUseError()
	case f.members == nil:
		return bus.E(bus.Unavailable, "the servers didn't report which nodes belong to the cluster").WithHint("unibusctl cluster status")
	case !isConfirmed && f.hasMember(name):
		return bus.E(bus.Conflict, "node %s belongs to the cluster, but its host has no unibus data",
			name).WithHint("unibusctl cluster replace %s %s", name, j.host.SSH)
	case j.renames() && !j.hasStarted() && f.hasMember(name):
		return bus.E(bus.Conflict, "the cluster already has a node named %s", name).WithHint("choose another --name")
	case j.renames() && j.lost == "" && f.hasMember(old):
		return bus.E(bus.Conflict, "the replacement of node %s was interrupted", old).WithHint("unibusctl cluster replace %s %s", old, j.host.SSH)
	case len(j.lostCopies) > 0 && !j.mayLose:
		return bus.E(bus.Conflict, "%s", j.describeLosses()).
			WithHint("if the old host's disk can be saved, start that host instead. To accept the loss of this data, " +
				"add --discard-last-copies")
	}
	for _, c := range f.changes {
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

// howToSave says how a stream with one replica outlasts the move of its node.
const howToSave = appstream.ScaleUpAdvice

func leftBehindError(node string, streams []string) error {
	return bus.E(bus.Conflict, "node %s has the only copy of %s, which would not move with it to the new host", node, strings.Join(streams, ", ")).
		WithHint(howToSave + ". To accept the loss of those messages, add --discard-last-copies")
}

// warnings returns what the join takes away.
func (j *joinFacts) warnings() (warnings []string) {
	if j.leaving != nil {
		warnings = append(warnings, fmt.Sprintf("%s stops on %s; its clients move to the other nodes", j.lost, j.leaving.SSHHost()))
	}
	if len(j.lostCopies) > 0 {
		warnings = append(warnings, j.describeLosses())
	}
	return warnings
}

func (j *joinFacts) describeLosses() string {
	if j.signOfLife != "" || j.leaving != nil {
		return fmt.Sprintf("%s has the only copy of %s, which would be lost. To save a stream while %[1]s runs: %[3]s",
			j.lost, strings.Join(j.lostCopies, ", "), howToSave)
	}
	return fmt.Sprintf("%s had the only copy of %s: those messages are lost", j.lost, strings.Join(j.lostCopies, ", "))
}

// adjust adds to the step of a node what the join needs of it.
func (j *joinFacts) adjust(n nodeFacts, step Step) Step {
	const authUnit = "unibus-authcallout"
	switch {
	case j == nil:
	case n.Joins && n.runningDigest == "":
		step = Step{Node: step.Node, Files: step.Files, Restart: []string{}, Joins: true}
	case n.Joins:
		step.Joins = true
	case j.renames() && !slices.Contains(step.Restart, authUnit): // it would go on asking the old server for its connections
		step.Restart = append(step.Restart, authUnit)
	}
	return step
}
