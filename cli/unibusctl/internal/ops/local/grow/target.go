package grow

import (
	"context"
	"os"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/appstream"
)

// checkTarget returns an error unless the nodes in the inventory target can replace those of the local cluster,
// current.
func checkTarget(current, target *inventory.Inventory) error {
	sortedNames := func(inv *inventory.Inventory) (all []string) {
		for _, n := range inv.Nodes {
			all = append(all, n.Name)
		}
		slices.Sort(all)
		return all
	}

	switch {
	case !slices.Equal(sortedNames(target), sortedNames(current)):
		return bus.E(bus.Invalid, "the inventory %s has the nodes %s, but nodes cannot be renamed: they must be %s", target.Path,
			strings.Join(sortedNames(target), ", "), strings.Join(sortedNames(current), ", "))
	case target.Cluster != current.Cluster:
		return bus.E(bus.Invalid, "the inventory %s needs UNIBUS_CLUSTER=%s: a node with a different cluster name cannot join",
			target.Path, current.Cluster)
	case target.StorageGB < current.StorageGB:
		return bus.E(bus.Invalid, "the inventory %s needs STORAGE_GB=%d or more, or the data may not fit", target.Path, current.StorageGB)
	}

	for _, n := range target.Nodes {
		if inventory.IsLoopback(n.Public) || inventory.IsLoopback(target.RouteHost(n)) {
			return bus.E(bus.Invalid, "%s:%d: %s has a loopback address, which other machines cannot reach", target.Path, n.Line, n.Name)
		}
	}
	return checkTargetHasAccounts(current, target)
}

// checkTargetHasAccounts checks that a local cluster can move to the separate hosts in the inventory target. That
// inventory must have all the accounts of current, the same leaf node settings and the same shares.
func checkTargetHasAccounts(current, target *inventory.Inventory) error {
	for _, a := range current.Accounts {
		if _, ok := target.Account(a.Name); !ok {
			return bus.E(bus.Invalid, "the inventory %s lacks the account %s, which exists in the local cluster", target.Path, a.Name).
				WithHint("copy the lines that begin with ACCOUNT from %s", current.Path)
		}
	}
	if !slices.Equal(current.LeafAccounts(), target.LeafAccounts()) {
		return bus.E(bus.Invalid, "the inventory %s and the local cluster differ in which accounts allow leaf nodes", target.Path).
			WithHint("copy the lines that begin with ACCOUNT from %s", current.Path)
	}
	return checkTargetHasSameShares(current, target)
}

// checkTargetHasSameShares returns an error unless the inventory target, to which a local cluster is moving, has the
// same shares as current. Nodes from both inventories run side by side during the move.
func checkTargetHasSameShares(current, target *inventory.Inventory) error {
	if lacking := inventory.SharesNotIn(target.Shares, current.Shares); len(lacking) > 0 {
		return bus.E(bus.Invalid, "the inventory %s lacks the share %q (an export between accounts), which exists in the local cluster",
			target.Path, lacking[0]).
			WithHint("copy the lines that begin with SHARE from %s", current.Path)
	}

	if added := inventory.SharesNotIn(current.Shares, target.Shares); len(added) > 0 {
		return bus.E(bus.Invalid, "the inventory %s has the share %q (an export between accounts), "+
			"which doesn't exist in the local cluster", target.Path, added[0]).
			WithHint("add the share to the local cluster first with unibusctl share add, or leave it out until after the move")
	}
	return nil
}

// checkNoSingleReplicas returns an error if a node that is still on this host has the only replica of a stream. The
// node that replaces it starts empty, and can copy only what the other nodes have.
func (g *growth) checkNoSingleReplicas(ctx context.Context) error {
	if len(g.Inventory.Accounts) == 0 {
		return nil
	}

	var single []bus.AppStream
	for _, n := range g.LocalNodes() {
		streams, err := g.RunningAppStreams(ctx, n)
		if err != nil {
			return err
		}
		single = append(single, slices.DeleteFunc(streams, func(s bus.AppStream) bool { return !s.SingleReplica })...)
	}

	if len(single) == 0 {
		return nil
	}
	return bus.E(bus.Conflict, "cannot move the nodes, because a stream with one replica would not move with its node: %s",
		nodes.NameStreams(single)).
		WithHint(appstream.ScaleUpAdvice)
}

// checkHosts runs before a local cluster's nodes are moved to their own hosts, and changes nothing. It returns an error
// if one of the new hosts can't take its node, or if resuming an interrupted move would be unsafe.
func (g *growth) checkHosts(ctx context.Context) error {
	localMachineID, _ := os.ReadFile("/etc/machine-id") // if this fails, a port conflict shows up in the readiness check
	var emptyNodes []string                             // nodes that have left this host, and would start without data

	for i, h := range g.hosts {
		probe, err := h.Probe(ctx, nil)
		if err != nil {
			return err
		}
		if err := h.CheckDeployable(probe); err != nil {
			return err
		}

		// Only the node that moves last, n1, may stay on this host.
		if id := strings.TrimSpace(string(localMachineID)); id != "" && probe.MachineID == id && i < len(g.hosts)-1 {
			return bus.E(bus.Invalid, "%s:%d: host %s is the machine you are on. When the cluster moves, "+
				"only n1 can stay on this machine. The other nodes must move to other hosts",
				g.target.Path, h.Line, h.SSH).
				WithHint("swap the hosts of n1 and %s in the inventory", h.Name)
		}

		// Ask the host whether it has a node's data, and where. That is fine only if an earlier run moved this node
		// there.
		output, err := h.Run(ctx, "stored")
		if err != nil {
			return err
		}
		dataDir := output.Get("store")
		if dataDir != "" && !g.hasMovedTo(h) {
			return bus.E(bus.Conflict, "host %s already has data of a node in %s, which would get mixed up with this cluster's data", h.SSH, dataDir).
				WithHint("choose another machine, or remove unibus from it: unibusctl help uninstall")
		}

		// Nothing more can go wrong for a node that is still on this machine.
		entry, _ := g.Inventory.Node(h.Name)
		if local.IsLocal(entry) {
			continue
		}

		// An earlier run has moved the node: either to h, or to another host that the operator has since replaced with
		// h.
		if dataDir == "" {
			emptyNodes = append(emptyNodes, h.Name)
		}
		if !g.hasMovedTo(h) {
			// It went to another host, so it must not still be running there. g.Dead names a node whose previous host
			// the user has declared to be off for good.
			if err := checkStopped(entry, local.TryConnect(ctx, entry.NATSAddress()), g.Dead == h.Name); err != nil {
				return err
			}
		}
	}

	return checkAtMostOneEmpty(emptyNodes)
}

// checkAtMostOneEmpty returns an error if several nodes would start without data. A resumed run starts all moved nodes
// before its first readiness check, and two empty replicas are a majority that can overrule the one with the data.
func checkAtMostOneEmpty(emptyNodes []string) error {
	if len(emptyNodes) < 2 {
		return nil
	}
	return bus.E(bus.Conflict, "nodes %s would start without data at the same time, which can lose all data in the cluster",
		strings.Join(emptyNodes, " and ")).
		WithHint("restore the previous rows in the inventory, start those hosts, and then change one row per run")
}

// checkStopped returns an error unless a node that was moved before is known to be stopped on that previous host.
// connectErr is the result of connecting to it. A refused connection counts as stopped, but a timeout doesn't, because
// its peers may still reach it.
func checkStopped(earlier inventory.Node, connectErr error, isDeclaredDead bool) error {
	switch {
	case connectErr == nil:
		return bus.E(bus.Conflict, "node %s was already moved to %s, and is still running there", earlier.Name, earlier.SSH).
			WithHint("ssh %s systemctl disable --now unibus.target", earlier.SSH)
	case remote.IsRefused(connectErr), isDeclaredDead:
		return nil
	}
	return bus.E(bus.Conflict, "node %s was already moved to %s, and may still be running there: %w", earlier.Name, earlier.SSH, connectErr).
		WithHint("make sure that it never starts there again, then repeat the command with --dead %s", earlier.Name)
}

// warnAboutLeftovers warns about what won't carry over from the local cluster to the new hosts: service settings, load
// balancer names and n1's address.
func (g *growth) warnAboutLeftovers() {
	for _, s := range []local.Service{local.AuthCallout, local.Membership} {
		if localfile.Exists(g.Settings().SettingsFile(s)) {
			g.Infof("WARNING: the settings in %s won't be copied to the new hosts. Add them on each host first: "+
				"systemctl edit --force unibus-%s",
				g.Settings().SettingsFile(s), s)
		}
	}

	for _, name := range g.Inventory.APIAuthorities {
		if !slices.Contains(g.target.APIAuthorities, name) {
			g.Infof("WARNING: API_AUTHORITIES in %s doesn't include %s, so requests through that load balancer will be rejected", g.target.Path, name)
		}
	}

	currentN1, _ := g.Inventory.Node("n1")
	targetN1, _ := g.target.Node("n1")
	keepsAddress := slices.Contains(targetN1.Addresses(), currentN1.Public) && targetN1.Ports.API == currentN1.Ports.API
	if local.IsLocal(currentN1) && !keepsAddress {
		g.Infof("WARNING: no node will remain at %s. Update this address in your webhook senders. Users who are offline during the "+
			"move will also need to update their profiles.",
			currentN1.APIURL())
	}
}
