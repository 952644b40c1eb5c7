package install

import (
	"cmp"
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/wording"
)

// FindSuccessor prepares the replacement of the node called lostName. It returns that node's inventory entry, and the
// entry for the node that takes its place. requested has the new host's ssh login, and any name or addresses that the
// operator has chosen. Other addresses are discovered over ssh.
//
// An interrupted run, or the operator, may already have replaced the entry in the inventory. Then old has only its Name
// set.
func FindSuccessor(
	ctx context.Context, c dialog.Console, access remote.Access, inv *inventory.Inventory, lostName string, requested inventory.Node,
) (old, successor inventory.Node, err error) {
	// Look up both ends in the inventory. Here, err just means that the lost node isn't listed.
	old, err = inv.Node(lostName)
	successor = old
	newHostIndex := slices.IndexFunc(inv.Nodes, func(n inventory.Node) bool { return n.SSHHost() == requested.SSHHost() }) // -1 if the new host isn't listed
	switch {
	case err != nil && newHostIndex < 0: // neither is listed
		return old, successor, err
	case err != nil: // only the new host is listed, so the entry has been replaced already
		old = inventory.Node{Name: lostName}
		successor = inv.Nodes[newHostIndex]
	case newHostIndex >= 0 && inv.Nodes[newHostIndex].Name != lostName: // both are listed, as different nodes
		return old, successor, bus.E(bus.Conflict, "cannot use this host for a new node: %s is node %s already",
			requested.SSH, inv.Nodes[newHostIndex].Name).WithHint("choose a " +
			"host without unibus data")
	}

	if !inventory.IsLogin(requested.SSH) {
		return old, successor, clierr.Usagef("the ssh login %s is not in the form [USER@]HOST", wording.Quote(requested.SSH))
	}
	successor.Name = cmp.Or(requested.Name, successor.Name)
	successor.SSH = requested.SSH

	// Discover the addresses of a host that the inventory doesn't know yet.
	if newHostIndex < 0 {
		discovered, err := discoverAddresses(ctx, c, access, *inv, successor.Name, requested)
		if err != nil {
			return old, successor, err
		}
		successor.Public = discovered.Public
		successor.Private = discovered.Private
	}

	// What the operator has chosen takes precedence.
	successor.Public = cmp.Or(requested.Public, successor.Public)
	successor.Private = cmp.Or(requested.Private, successor.Private)

	state, h, err := readJoinState(ctx, access, successor)
	switch {
	case err != nil, !state.HasStore: // failed, or the host is empty
		return old, successor, err
	case newHostIndex < 0: // the data isn't from this cluster's current nodes; it may be from an abandoned replacement
		return old, successor, h.StoreInUseError()
	// The host is listed and has data, and the lost node isn't listed (old.SSH is empty). That is fine only if the host
	// is in the middle of replacing that node.
	case old.SSH == "" && state.Replaces != lostName:
		return old, successor, bus.E(bus.NotFound, "the inventory %s has no node %s to replace, and host %s is already in use as node %s",
			inv.Path, lostName, successor.SSH, successor.Name).WithHint("unibusctl cluster status")
	}
	return old, successor, nil
}

// discoverAddresses returns the named node with the addresses that the requested host has.
func discoverAddresses(
	ctx context.Context, c dialog.Console, access remote.Access, inv inventory.Inventory, name string, requested inventory.Node,
) (inventory.Node, error) {
	// FindNode searches for a private address only if the inventory's routes use one. If the operator has given the
	// address, prevent that search by pretending that they don't.
	if requested.Private != "" {
		inv.RouteNetwork = "public"
	}
	discovered, err := FindNode(ctx, c, access, &inv, name, requested.SSH)
	if bus.CodeOf(err) == bus.NotFound {
		return discovered, bus.E(bus.NotFound, "%w", err).WithHint("specify the address with --private ADDRESS")
	}
	return discovered, err
}

// readJoinState connects to a successor's host with its given ssh login, rather than any that is saved for its name, and
// returns what the host has.
func readJoinState(ctx context.Context, access remote.Access, successor inventory.Node) (remote.JoinState, *remote.Host, error) {
	remote.UseLogin(ctx, successor, successor.SSH)
	hosts, err := remote.Hosts(&inventory.Inventory{Nodes: []inventory.Node{successor}}, access.WithExplicitLogin())
	if err != nil {
		return remote.JoinState{}, nil, err
	}
	state, err := hosts[0].JoinState(ctx)
	return state, hosts[0], err
}
