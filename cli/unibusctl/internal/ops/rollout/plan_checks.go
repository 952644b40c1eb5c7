package rollout

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
)

// This file decides whether a plan may be carried out. It does no I/O.

// checkNode returns an error if step must not be applied to the node: the configuration is invalid, renames the
// cluster, needs a newer release or removes an account that has streams, or a restart would switch binaries unasked.
func (f clusterFacts) checkNode(n NodeFacts, step Step) error {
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
	case slices.ContainsFunc(f.unrequestedUpgrades(n), isRestarted):
		return bus.E(bus.Conflict, "this change restarts node %s, which would then run different binaries: "+
			"the binaries on its disk were replaced without using cluster apply", name).
			WithHint("to install the binaries of this release: unibusctl cluster apply --programs")
	}

	return checkRemovable(name, f.inventory.AccountNames(), f.accounts)
}

// checkMembers returns an error if a member of the cluster is missing from the inventory, unless this run replaces that
// node.
func (f clusterFacts) checkMembers() error {
	members := slices.Clone(f.members)

	// f.members is nil if the servers couldn't list the members. Only in that case, fall back on the nodes that this
	// run's changes remove (Ends) from the inventory.
	for _, c := range f.Changes {
		if f.members == nil && c.Item.Kind() == applied.Node && c.Effect == applied.Ends {
			members = append(members, c.Item.Name())
		}
	}

	// The servers may list a dead node by its peer ID instead of its name. isMember accepts both.
	for _, name := range members {
		hasRow := slices.ContainsFunc(f.inventory.Nodes, func(n inventory.Node) bool { return isMember(name, n.Name) })
		isReplaced := f.join != nil && f.join.lostNode != "" && isMember(name, f.join.lostNode)
		if !hasRow && !isReplaced {
			return bus.E(bus.Conflict, "%s is a node of the cluster, but has no row in the inventory %s", name, f.inventory.Path).
				WithHint("put the row back. If the node is lost, then: unibusctl cluster replace %s HOST", name)
		}
	}
	return nil
}

// checkLocalConfEdits returns an error if a running server would load an edited local.conf while another node is down.
// It doesn't matter whether the plan brings that node back, because reloads come first.
//
// A node that is out of service may load its file, which may be the correction, as long as the other servers respond.
func (f clusterFacts) checkLocalConfEdits(p Plan) error {
	for _, down := range f.Nodes {
		var atRisk []string
		for _, s := range p.Steps {
			if s.loadsLocalConf && s.Node != down.Host.Name && (!s.isDown || !down.isAnswering()) {
				atRisk = append(atRisk, s.Node)
			}
		}

		if down.DownReason != "" && len(atRisk) > 0 {
			names := strings.Join(atRisk, " and ")
			return bus.E(bus.Unavailable, "cannot load the edited local.conf on %s, which could stop a second server while node %s is down: %s",
				names, down.Host.Name, down.DownReason).
				WithHint("undo the edit of %s on %s. If the same edit has stopped %s, correct the file there too",
					path.Join(f.node(atRisk[0]).Host.EtcDir, nodeconf.LocalConf), bus.ShellLiteral(names), down.Host.Name)
		}
	}
	return nil
}

// checkWithNodesDown returns an error if some node stays down during this run, and the plan needs all nodes. Restarting
// another node would lose the quorum. A node that rejoins without a new key is cut off, and one without a new account
// or share loses its clients' messages.
//
// A step's isDown means that its node isn't serving now. Behind is narrower: the plan can't update that node at all.
func (f clusterFacts) checkWithNodesDown(p Plan) error {
	// Find the nodes that stay down: those that the plan doesn't bring back or start.
	var stayDown []string
	for i, s := range p.Steps {
		// The plan can bring back a node that it is able to update in three ways.
		comesBack := !s.Behind &&
			(s.revivesServer || // it replaces the file that broke the server
				f.isClusterDown || // it starts the whole cluster
				(i == 0 && s.restarts())) // it restarts this node before it touches any other
		if s.isDown && !comesBack && !s.Joins {
			stayDown = append(stayDown, s.Node)
		}
	}
	if len(stayDown) == 0 {
		return nil
	}

	reject := func(what string) error {
		return bus.E(bus.Unavailable, "cannot apply your changes while node %s is down. This change needs all nodes: %s",
			strings.Join(stayDown, " and "), what).
			WithHint("postpone that change until %s is back. You can still change limits and remove shares. If it is lost: "+
				"unibusctl cluster replace %s HOST",
				stayDown[0], stayDown[0])
	}

	// A majority of the nodes must get the changes.
	if 2*len(p.Behind()) >= len(p.Steps) {
		return bus.E(bus.Unavailable, "too few nodes answer to apply changes: %s cannot be reached", strings.Join(p.Behind(), " and ")).
			WithHint("unibusctl status. If the nodes are running, check that you can log in to them over ssh")
	}

	// No node that may be serving can be restarted.
	if i := slices.IndexFunc(p.Steps, Step.needsGate); i >= 0 {
		return reject(fmt.Sprintf("restart %s on %s", strings.Join(p.Steps[i].Restart, ", "), p.Steps[i].Node))
	}

	// No node can get an edited nats.conf, which may stop its server.
	if len(p.Behind()) > 0 && slices.ContainsFunc(p.Steps, func(s Step) bool { return s.TriesSettings }) {
		return reject("an edit of nats.conf, which could stop a second server")
	}

	// Some changes, such as new keys or accounts, must reach all nodes together.
	if i := slices.IndexFunc(p.Changes, needsAllNodes); i >= 0 && !f.ReachesStopped {
		return reject(p.Changes[i].Text)
	}
	return nil
}

// needsAllNodes reports whether a change may be applied only while every node is up.
func needsAllNodes(c applied.Change) bool {
	switch c.Item.Kind() {
	case applied.Account:
		return c.Effect == applied.Adds || c.Effect == applied.Ends // an account is added or removed
	case applied.Share:
		return c.Effect == applied.Adds
	case applied.Node, applied.Key, applied.CA, applied.Program:
		return true
	}
	return false
}
